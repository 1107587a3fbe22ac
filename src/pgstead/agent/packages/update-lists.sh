# update-lists: fetches new lists of packages; no arguments.
#
# Without the first option, apt-get only warns of a source that does not answer.
. ./patiently.sh
patiently apt-get -q -o APT::Update::Error-Mode=any \
    -o Acquire::Retries=1 -o Acquire::http::Timeout=15 -o Acquire::https::Timeout=15 \
    update >/dev/null
