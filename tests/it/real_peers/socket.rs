//! Who gets an answer from the socket for commands, in a network and among processes of the test's own.

use std::time::Duration;

use super::{output_within, program};
use crate::support::binary;

/// `$0`: the program.
const SCRIPT: &str = r#"
ip link set lo up
start() {
    PONTOON_READY_FILE=$1 "$0" --entryPoints.web.address=127.0.0.1:0 >log 2>&1 &
    until [ -e $1 ]; do sleep 0.1; done
}
start one
"$0" config get
"$0" config get --token unused
socket=$(grep -o 'pontoon/api/.*' /proc/net/unix | head -n 1)
key=$(readlink /proc/$!/fd/${socket##*/} | grep -oE '[0-9a-f]{32}')
ask() { $as curl -so /dev/null -w "$1 %{http_code}\n" -H "Pontoon-Key: $2" --abstract-unix-socket "$socket" http://peer/api/config; }
ask key $key
ask "no key"
ask "wrong key" 0$key
as="setpriv --reuid=65534 --regid=65534 --clear-groups"
ask "other user" $key
start two
"$0" config get 2>&1 | cut -d: -f2
"$0" config get --pid $!
"#;

#[tokio::test]
async fn the_only_peer_is_found_and_answers_nobody_but_its_owner() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = program("unshare", "util-linux");
    run.args(["--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c", SCRIPT]);
    run.arg(binary::path()).current_dir(folder.path());
    assert_eq!(
        output_within(Duration::from_mins(1), &mut run).await,
        "{}\n{}\nkey 200\nno key 403\nwrong key 403\nother user 000\n several peers run here\n{}\n"
    );
}
