# system: prints the release, its name, and its version of PostgreSQL; no arguments.
. /etc/os-release
printf '%s\n%s\n' "$ID ${VERSION_ID:-}" "$PRETTY_NAME"
LC_ALL=C apt-cache policy postgresql | sed -n 's/^  Candidate: //p'
