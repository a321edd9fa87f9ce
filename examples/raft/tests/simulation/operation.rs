//! Executes client operations and records them in a history.

use ::common::testing::model::{Answer, History, Op, text};
use raft::{Client, Consistency, Error};

pub async fn record(
    history: &History,
    store: &Client,
    key: u64,
    op: Op,
    reads: Consistency,
) -> Result<Answer, Error> {
    let invoked = history.invoke((key, op));
    let result = execute(store, key, op, reads).await;
    match &result {
        Ok(answer) => invoked.returned(*answer),
        Err(error) if error.is_ambiguous() => invoked.ambiguous(error),
        Err(error) => invoked.failed(error),
    }
    result
}

pub async fn execute(store: &Client, key: u64, op: Op, reads: Consistency) -> Result<Answer, Error> {
    let key = format!("k{key}");
    match op {
        Op::Get => store.get(key, reads).await.map(|found| Answer::found(found.value)),
        Op::Set(value) => {
            let value = value.expect("deletions use `Op::Delete`");
            store.put(key, text(value)).await.map(|_| Answer::Done)
        }
        Op::Delete => store
            .delete(key)
            .await
            .map(|deleted| if deleted.done { Answer::Done } else { Answer::Found(None) }),
        Op::Swap(expected, value) => {
            let written = store.compare_and_swap(key, expected.map(text), Some(text(value))).await;
            written.map(|written| if written.done { Answer::Done } else { Answer::found(written.found) })
        }
    }
}
