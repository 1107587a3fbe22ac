# Defines `show PACKAGE`, which prints the installed and the newest version of a package.
show() {
    state=$(dpkg-query -W -f='${db:Status-Want} ${db:Status-Status} ${Version}' "$1" 2>/dev/null) ||
        return 0
    want=${state%% *} installed=${state##* }
    case $state in *' installed '*) ;; *) return 0 ;; esac
    newest=$(LC_ALL=C apt-cache policy "$1" | sed -n 's/^  Candidate: //p')
    dpkg --compare-versions "${newest:-0}" gt "$installed" || newest=-
    printf 'package %s %s %s %s\n' "$1" "$want" "$installed" "$newest"
}
