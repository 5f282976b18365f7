# LemonLDAP::NG's portal. Its demonstration directory is read from a JSON file for each request, so that a test can change it.
use strict;
use warnings;
use JSON;
use Lemonldap::NG::Portal::Main;
use Lemonldap::NG::Portal::UserDB::Demo;

my $portal = Lemonldap::NG::Portal::Main->run({});
sub {
    open my $file, '<', $ENV{USERS} or die "$ENV{USERS}: $!";
    my $users = decode_json(scalar <$file>);
    my (%accounts, %groups);
    for my $name (keys %$users) {
        $accounts{$name} = {uid => $name, cn => $name, mail => "$name\@example.com"};
        push @{$groups{$_}}, $name for @{$users->{$name}};
    }
    %Lemonldap::NG::Portal::UserDB::Demo::demoAccounts = %accounts;
    %Lemonldap::NG::Portal::UserDB::Demo::demoGroups = %groups;
    return $portal->(@_);
};
