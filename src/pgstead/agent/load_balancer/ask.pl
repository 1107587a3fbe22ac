# ask SOCKET COMMAND: prints what HAProxy answers there.
#
# Perl is part of every Debian and Ubuntu; a load balancer needs neither Python nor socat.
use IO::Socket::UNIX;
alarm 10;
my $haproxy = IO::Socket::UNIX->new($ARGV[0]) or exit 1;
print $haproxy "$ARGV[1]\n";
shutdown $haproxy, 1;
print <$haproxy>;
