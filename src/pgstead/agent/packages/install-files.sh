# install-files FOLDER PACKAGE...: installs all .deb files in FOLDER.
#
# Only each PACKAGE counts as installed by hand, as if apt had found the rest itself.
. ./apt.sh
folder=$1 new=
shift
for file in "$folder"/*.deb; do
    name=$(dpkg-deb --field "$file" Package)
    there=$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null) || there=
    [ "$there" = installed ] || new="$new $name"
done
install_packages "$folder"/*.deb
for name in $new; do
    case " $* " in *" $name "* | *" $name="*) ;; *) apt-mark -qq auto "$name" >/dev/null ;; esac
done
