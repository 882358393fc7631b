# perl counter.pl MODULE MODE PORT...; see test_real_clients.py.
use strict;
my ($module, $mode, @ports) = @ARGV;
my @addresses = map { "127.0.0.1:$_" } @ports;
eval "require $module" or die $@;
my @where = $mode eq "sentinel" ? (sentinels => \@addresses, service => "s0") : (server => $addresses[0]);
my $client = $module->new(@where, reconnect => 5, sentinels_cnx_timeout => 5, sentinels_read_timeout => 5);
$| = 1;
while (my $key = <STDIN>) {
    chomp $key;
    print eval { $client->incr($key) } // $@ =~ s/\n/ /gr, "\n";
}
