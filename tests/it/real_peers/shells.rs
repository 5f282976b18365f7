//! The manual page in groff, and completion in bash and fish.

use super::{output, program};
use crate::support::binary;

/// `$0` is the program.
async fn bash(script: &str) -> String {
    output(program("bash", "bash").args(["-c", script, binary::path()])).await
}

#[tokio::test]
async fn the_manual_page_has_commands_and_flags_and_no_bad_markup() {
    let page = bash(r#""$0" man | groff -man -ww -Tutf8 -P-cbou -rLL=120n"#).await;
    assert!(!page.contains("troff:"), "{page}");
    for part in
        ["pontoon cluster status", "--token-file <FILE>", "--entryPoints.NAME.address=VALUE"]
    {
        assert!(page.contains(part), "no `{part}`: {page}");
    }
}

#[tokio::test]
async fn bash_completes_commands_and_traefiks_flags() {
    let script = r#"
        source <("$0" completion bash)
        for word in clu --providers.docker.expo --entryPoints.websecure.addr; do
            COMP_WORDS=(pontoon $word) COMP_CWORD=1
            _pontoon_flags pontoon $word pontoon
            echo "${COMPREPLY[@]}"
        done"#;
    let words = "cluster\n--providers.docker.exposedByDefault\n--entryPoints.websecure.address\n";
    assert_eq!(bash(script).await, words);
}

#[tokio::test]
async fn fish_completes_commands_and_traefiks_flags() {
    let script = r#"
        function pontoon; end
        $PROGRAM completion fish | source
        for line in clu "--api.insecure --log.leve" "check --log.leve"
            complete -C "pontoon $line" | cut -f1
        end"#;
    let mut fish = program("fish", "fish");
    fish.args(["--no-config", "-c", script]).env("PROGRAM", binary::path());
    assert_eq!(output(&mut fish).await, "cluster\n--log.level\n");
}
