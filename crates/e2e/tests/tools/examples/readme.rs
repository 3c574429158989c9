//! Tests that the clients in the READMEs are parts of programs that work.

use std::fs;
use std::path::Path;

use super::runner::{ExampleRunner, LONG_TTL, Language};

#[test]
fn go_client_in_the_readmes_works() {
    check_client("go", "examples/go/hello/main.go", Language::go());
}

#[test]
fn python_client_in_the_readmes_works() {
    check_client("python", "examples/python/hello.py", Language::python());
}

fn check_client(block_kind: &str, program: &str, language: Option<Language>) {
    let program = read_without_indentation(program);
    for page in ["README.md", "README.zh-CN.md"] {
        let text = read_without_indentation(page);
        let block = (text.split("```")).find_map(|it| it.strip_prefix(block_kind));
        let block = block.expect("the page shows a client");
        assert!(program.contains(block), "{page} has other code:{block}");
    }
    let Some(runner) = language.and_then(ExampleRunner::start) else {
        return;
    };
    let mut hello = runner.spawn("hello", LONG_TTL);
    hello.expect_exit(0);
    assert_eq!(hello.expect("hello"), "");
}

fn read_without_indentation(file: &str) -> String {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let text = fs::read_to_string(repository.join(file)).expect("the file is readable");
    Vec::from_iter(text.lines().map(str::trim_start)).join("\n")
}
