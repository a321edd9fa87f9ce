//! Client operations that record themselves in a history.

use ::common::testing::model::{Answer, History, Op, text};
use storage::{Error, Store};

/// Reads a key.
pub async fn get(history: &History, store: &Store, key: u64) -> Result<(), Error> {
    let invoked = history.invoke((key, Op::Get));
    match store.get(key.to_string()).await {
        Ok(found) => invoked.returned(Answer::found(found)),
        Err(error) => {
            invoked.failed(&error);
            return Err(error);
        }
    }
    Ok(())
}

/// Writes a key, or deletes it if `value` is `None`.
pub async fn set(history: &History, store: &Store, key: u64, value: Option<u64>) -> Result<(), Error> {
    let invoked = history.invoke((key, Op::Set(value)));
    let key = key.to_string();
    let written = match value {
        Some(value) => store.put(key, text(value)).await,
        None => store.delete(key).await,
    };

    match &written {
        Ok(()) => invoked.returned(Answer::Done),
        Err(error) if error.is_ambiguous() => invoked.ambiguous(error),
        Err(error) => invoked.failed(error),
    }
    written
}
