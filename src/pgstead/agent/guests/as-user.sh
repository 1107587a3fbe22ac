# Defines `as_user USER COMMAND...`, which runs a command as USER if this is root.
as_user() (
    user=$1
    shift
    [ "$(id -u)" = 0 ] || exec "$@"
    exec setpriv --reuid="$user" --regid="$(id -g "$user")" --init-groups -- "$@"
)
