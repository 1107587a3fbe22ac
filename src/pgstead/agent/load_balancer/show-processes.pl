# show-processes SOCKET: prints what HAProxy's master answers to `show proc`.
#
# Perl is part of every Debian and Ubuntu; a load balancer needs neither Python nor socat.
use IO::Socket::UNIX;
alarm 10;
my $master = IO::Socket::UNIX->new($ARGV[0]) or exit 1;
print $master "show proc\n";
shutdown $master, 1;
print <$master>;
