//! Environment, clocks, random bytes and files.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::UNIX_EPOCH;

use pontoon_wasm::{LoadError, Mount, Pool, Settings};
use tempfile::TempDir;

use crate::support::*;

/// `$open` takes a folder, a path, open flags and rights. `$vector` makes a list of one buffer. Results go to 1000.
const HELPERS: &str = "
    (func $ok (param i32) (call $is #0 (local.get 0)))
    (func $open (param i32 i32 i32 i32 i32) (result i32)
      (call $path_open (local.get 0) #1 (local.get 1) (local.get 2) (local.get 3)
        (i64.extend_i32_u (local.get 4)) (i64.const 0) #0 #1000))
    (func $vector (param i32 i32) (result i32 i32)
      (i32.store #2000 (local.get 0)) (i32.store #2004 (local.get 1)) #2000 #1)";

async fn said_with(settings: Settings, code: &str) -> String {
    let pool = Pool::new(&module(&format!("{code} {ANSWER}"), "", HELPERS), settings);
    text(run(&pool).await.body_mut()).await
}

/// A folder with `outside`, and `in/` mounted with `file`, `sub/` and a `link` to the outside.
fn mounted(suffix: &str) -> (TempDir, Settings) {
    let folder = tempfile::tempdir().unwrap();
    let inside = folder.path().join("in");
    fs::create_dir_all(inside.join("sub")).unwrap();
    fs::write(inside.join("file"), "content").unwrap();
    fs::write(folder.path().join("outside"), "private").unwrap();
    symlink("..", inside.join("link")).unwrap();
    let mounts = vec![format!("{}{suffix}", inside.display()).parse().unwrap()];
    (folder, Settings { mounts, ..settings() })
}

#[tokio::test]
async fn a_guest_sees_its_envs_and_no_arguments_files_or_sockets() {
    let envs = vec![("A".into(), "b".into()), ("EMPTY".into(), String::new())];
    let code = "(call $ok (call $environ_sizes_get #100 #104)) (call $are #11 #2 (i64.load #100))
        (call $ok (call $environ_get #100 #0)) (call $are #4 #0 (i64.load #100)) (call $say #11)
        (call $ok (call $args_sizes_get #100 #104)) (call $are #0 #0 (i64.load #100))
        (call $ok (call $fd_write #1 (call $vector 'out') #100)) (call $is #3 (i32.load #100))
        (call $ok (call $fd_read #0 (call $vector #0 #9) #100)) (call $is #0 (i32.load #100))
        (call $is #8 (call $fd_prestat_get #3 #0)) (call $is #8 (call $open #3 'file' #0 #2))
        (call $is #58 (call $sock_accept #0 #0 #0)) (call $is #21 (call $random_get #-1 #9))";
    assert_eq!(said_with(Settings { envs, ..settings() }, code).await, "A=b\0EMPTY=\0");
}

#[tokio::test]
async fn clocks_and_sleep_are_real() {
    let now = UNIX_EPOCH.elapsed().unwrap().as_nanos();
    let code = format!(
        "(call $ok (call $clock_time_get #0 (i64.const 0) #200))
        (call $is #1 (i64.lt_u (i64.sub (i64.load #200) (i64.const {now})) (i64.const 3600000000000)))
        (call $ok (call $clock_time_get #1 (i64.const 0) #200))
        (i32.store #0 #77) (i32.store #16 #1) (i32.store #24 #20000000)
        (call $ok (call $poll_oneoff #0 #64 #1 #128)) (call $is #77 (i32.load #64)) (call $is #1 (i32.load #128))
        (call $ok (call $clock_time_get #1 (i64.const 0) #208))
        (call $is #1 (i64.ge_s (i64.sub (i64.load #208) (i64.load #200)) (i64.const 20000000)))"
    );
    said_with(settings(), &code).await;
}

#[tokio::test]
async fn random_bytes_differ_between_instances() {
    let code = "(drop (call $random_get #0 #64)) (call $say #64)";
    assert_ne!(said(code).await, said(code).await);
}

#[tokio::test]
async fn files_beneath_a_mount_are_read() {
    let (_folder, settings) = mounted(":/data/:ro");
    let code = "(call $ok (call $fd_prestat_get #3 #0)) (call $are #5 #0 (i64.load #0))
        (call $ok (call $fd_prestat_dir_name #3 #0 #5)) (call $say #5)
        (call $ok (call $open #3 'sub/../file' #0 #2)) (call $is #4 (i32.load #1000))
        (call $ok (call $fd_filestat_get #4 #0)) (call $is #4 (i32.load #16)) (call $is #7 (i32.load #32))
        (call $ok (call $fd_seek #4 (i64.const -4) #2 #1000))
        (call $ok (call $fd_pread #4 (call $vector #0 #3) (i64.const 0) #1000)) (call $say (i32.load #1000))
        (call $ok (call $fd_read #4 (call $vector #0 #99) #1000)) (call $say (i32.load #1000))
        (call $ok (call $path_readlink #3 'link' #0 #99 #1000)) (call $say (i32.load #1000))
        (call $ok (call $fd_close #4)) (call $is #8 (call $fd_close #4)) (call $is #44 (call $open #3 'none' #0 #2))";
    assert_eq!(said_with(settings, code).await, "/datacontent..");
}

#[tokio::test]
async fn a_folder_is_listed_in_pieces() {
    let (_folder, settings) = mounted("");
    let code = "(loop $next (call $ok (call $fd_readdir #3 #0 #30 (i64.load #0) #1000))
        (if (i32.load #1000) (then (call $write_body #1 #24 (i32.load #16)) (call $write_body #1 ' ') (br $next))))";
    let names = said_with(settings, code).await;
    let mut names: Vec<_> = names.split_whitespace().collect();
    names.sort_unstable();
    assert_eq!(names, [".", "..", "file", "link", "sub"]);
}

#[tokio::test]
async fn files_beneath_a_mount_are_changed() {
    let (folder, settings) = mounted("");
    let code = "(call $ok (call $path_create_directory #3 'new/')) (call $ok (call $open #3 'new/a' #1 #64))
        (call $ok (call $fd_write #4 (call $vector 'abcdef') #1000))
        (call $ok (call $fd_pwrite #4 (call $vector 'X') (i64.const 1) #1000))
        (call $ok (call $fd_filestat_set_size #4 (i64.const 3))) (call $ok (call $fd_fdstat_set_flags #4 #1))
        (call $ok (call $fd_write #4 (call $vector '!') #1000))
        (call $ok (call $path_rename #3 'new/a' #3 'sub/b')) (call $ok (call $path_remove_directory #3 'new'))
        (call $ok (call $path_unlink_file #3 'file'))";
    said_with(settings, code).await;
    assert_eq!(fs::read_to_string(folder.path().join("in/sub/b")).unwrap(), "aXc!");
    assert_eq!(fs::read_dir(folder.path().join("in")).unwrap().count(), 2);
}

#[tokio::test]
async fn a_read_only_mount_is_not_changed() {
    let (folder, mut settings) = mounted(":ro");
    settings.mounts.push(folder.path().to_str().unwrap().parse().unwrap());
    let code = "(call $is #69 (call $open #3 'file' #0 #64)) (call $is #69 (call $open #3 'file' #8 #2))
        (call $ok (call $open #3 'sub' #2 #2)) (call $is #69 (call $open #5 'new' #1 #2))
        (call $is #69 (call $path_unlink_file #3 'file')) (call $is #69 (call $path_create_directory #5 'new'))
        (call $is #69 (call $path_rename #3 'file' #4 'new')) (call $is #69 (call $path_rename #4 'outside' #3 'file'))
        (call $ok (call $open #3 'file' #0 #2)) (call $is #8 (call $fd_write #6 (call $vector 'a') #1000))
        (call $is #28 (call $fd_filestat_set_size #6 (i64.const 0)))";
    said_with(settings, code).await;
    assert_eq!(fs::read_to_string(folder.path().join("in/file")).unwrap(), "content");
}

#[tokio::test]
async fn no_path_leaves_its_mount() {
    let (folder, settings) = mounted("");
    let outside = folder.path().join("outside");
    let code = ["../outside", "link/outside", "..", outside.to_str().unwrap()].map(|path| {
        format!(
            "(call $is #63 (call $open #3 '{path}' #0 #2)) (call $is #63 (call $path_filestat_get #3 #1 '{path}' #0))
            (call $is #63 (call $path_unlink_file #3 '{path}')) (call $is #63 (call $path_rename #3 'file' #3 '{path}'))"
        )
    });
    said_with(settings, &code.concat()).await;
    assert_eq!(fs::read_to_string(outside).unwrap(), "private");
}

#[tokio::test]
async fn open_files_are_limited_and_pipes_are_refused() {
    let (folder, settings) = mounted("");
    rustix::fs::mkfifoat(rustix::fs::CWD, folder.path().join("in/pipe"), 0o600.into()).unwrap();
    let code = "(call $is #58 (call $open #3 'pipe' #0 #2))
        (loop (call $ok (call $open #3 'file' #0 #2)) (br_if 0 (i32.lt_u (call $count) #32)))
        (call $is #33 (call $open #3 'file' #0 #2))
        (call $ok (call $fd_close #9)) (call $ok (call $open #3 'file' #0 #2)) (call $is #9 (i32.load #1000))";
    said_with(settings, code).await;
}

#[test]
fn a_wrong_mount_is_an_error() {
    for text in ["", ":ro", "a:", "a:b:c"] {
        assert!(matches!(text.parse::<Mount>(), Err(LoadError::MountSyntax(_))), "{text}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let parsed = file.path().to_str().unwrap().parse::<Mount>();
    assert!(matches!(parsed, Err(LoadError::MountFolder { .. })));
}
