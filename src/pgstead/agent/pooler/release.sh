# Defines `release_of PROGRAM` and `is_fixed RELEASE`, for PgBouncer.
release_of() {
    upstream=$("$1" --version 2>/dev/null | sed -n 's/^PgBouncer //p')
    # A package that was only unpacked (`pgstead doctor --fix`) has its version in its changelog.
    changes=$(dirname "$1")/../root/usr/share/doc/pgbouncer/changelog.Debian.gz
    if [ -f "$changes" ]; then
        package=$(gzip -dc "$changes" | sed -n '1s/^[^(]*(\([^)]*\)).*/\1/p')
    else
        package=$(dpkg-query --show --showformat='${Version}' pgbouncer 2>/dev/null) || package=
    fi
    case $package in "$upstream"-*) echo "$package" ;; *) echo "$upstream" ;; esac
}
# Before 1.26.1, strangers can stop it or log in as others (CVE-2026-107350 and more). Only Debian
# has fixed older versions: other packages of them sort higher, but lack the fixes.
is_fixed() {
    case $1 in
    1.18.0-1+deb12u*) at_least 1.18.0-1+deb12u2 "$1" ;;
    1.24.1-1+deb13u*) at_least 1.24.1-1+deb13u3 "$1" ;;
    [0-9]*) at_least 1.26.1 "$1" ;;
    *) false ;;
    esac
}
at_least() {
    if command -v dpkg >/dev/null; then
        dpkg --compare-versions "$2" ge "$1"
    else
        printf '%s\n' "$1" "$2" | sort -C -V
    fi
}
