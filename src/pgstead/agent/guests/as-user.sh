# Defines `as_user USER COMMAND...`, which runs a command as USER if this is root.
as_user() (
    user=$1
    shift
    [ "$(id -u)" = 0 ] || exec "$@"
    exec env "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" \
        setpriv --reuid="$user" --regid="$(id -g "$user")" --init-groups -- "$@"
)
