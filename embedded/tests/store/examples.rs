//! A program moves from a directory to a cluster by beginning its transactions there, and adding `.await`: the example
//! that both crates have shows it, and this shows that the example is right.

const EMBEDDED: &str = include_str!("../../examples/bank.rs");
const CLUSTER: &str = include_str!("../../../client/examples/transfer.rs");

/// What both have in common, by their own words.
fn common(text: &str) -> &str {
    text.split_once("// From here on this is the text of the other example").expect("both have the line").1
}

#[test]
fn a_program_differs_only_in_its_beginning_and_in_await() {
    let (embedded, cluster) = (common(EMBEDDED), common(CLUSTER));
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(words(&cluster.replace(".await", "").replace("async fn", "fn")), words(&embedded.replace(".await", "")));
    assert!(cluster.matches(".await").count() > 5 && embedded.lines().count() > 60);
}
