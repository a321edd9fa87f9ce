//! Warns about options that appear to apply to a call but are ignored. They stay ignored, because existing
//! applications may rely on that behavior.

use std::sync::{Arc, Once};

use futures_util::future::BoxFuture;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::call::flight::Flight;
use crate::error::{NodeError, never_sent};
use crate::link::calls::options::{CallOptions, Retry, Timeout};
use crate::link::node::members::Targets;
use crate::link::pool::Pool;

/// The prefix of the metadata keys that `Members` adds to its configurations.
const OWN_KEY_PREFIX: &str = "gorums-";

tokio::task_local! {
    /// The timeout of the `each` call whose function is being polled. Set only if it exceeds the default
    /// timeout of the calls inside that function.
    static TIMEOUT_OF_EACH: Timeout;
}

/// Warns about options that a staged call or a failover ignores. `options` are the call's options.
pub(super) fn warn_about_staged_call(
    targets: &Targets,
    options: &CallOptions,
    method: &str,
    is_failover: bool,
) {
    let configuration_options = targets.call_options();
    let builder_options = targets.nodes().first().and_then(|node| node.default_options());

    if let Some(retry) = own_retry(targets, options) {
        warn_if_retry_lacks_rounds(retry, method);
    }

    if is_failover && let Some(key) = dropped_key(options, configuration_options, builder_options) {
        static WARNED: Once = Once::new();
        warn_once(
            &WARNED,
            method,
            format_args!(
                "a failover does not send metadata (such as `{key}`) that was set with `with_options`: pass \
                 the same options to the call with `.options(..)`"
            ),
        );
    }
}

/// Returns the `retry` option if it was set on the call itself. An inherited default is not worth a warning,
/// because it is only meant for the calls that support retries.
fn own_retry<'a>(targets: &Targets, options: &'a CallOptions) -> Option<&'a Retry> {
    let retry = options.retry.as_ref()?;
    let is_inherited_from = |defaults: Option<&CallOptions>| {
        defaults.and_then(|defaults| defaults.retry.as_ref()).is_some_and(|other| Arc::ptr_eq(other, retry))
    };

    let builder_options = targets.nodes().first().and_then(|node| node.default_options());
    (!is_inherited_from(targets.call_options()) && !is_inherited_from(builder_options)).then_some(retry)
}

/// Warns if an uncancellable call has to ignore the `attempt_timeout` that was set on it.
#[cold]
pub(super) fn warn_about_attempt_timeout(targets: &Targets, options: &CallOptions, method: &str) {
    static WARNED: Once = Once::new();
    if own_retry(targets, options).is_some_and(|retry| retry.per_attempt_timeout().is_some()) {
        let text = format_args!(
            "an uncancellable call ignores `attempt_timeout`, which would cancel a request: use `timeout` \
             instead"
        );
        warn_once(&WARNED, method, text);
    }
}

/// Warns if a staged call or a failover has to ignore the `retry` that was set on it.
pub(super) fn warn_if_retry_lacks_rounds(retry: &Retry, method: &str) {
    static WARNED: Once = Once::new();
    if retry.has_retries_or_attempt_timeout() && !retry.has_rounds() {
        let text = format_args!(
            "staged calls and failovers ignore a `retry` without rounds: add `.rounds()` to the `Retry` to \
             enable retries"
        );
        warn_once(&WARNED, method, text);
    }
}

/// Returns the error for a call that is both uncancellable and staged. Also logs the error, because
/// uncancellable calls are often not awaited.
#[cold]
pub(super) fn reject_uncancellable_stages(method: &str, is_failover: bool) -> Status {
    static WARNED: Once = Once::new();

    let other = if is_failover { "failover" } else { "staged" };
    let text = format!(
        "`uncancellable` cannot be combined with `{other}`, which contacts only some nodes, so nothing was \
         sent: remove one of them"
    );
    warn_once(&WARNED, method, format_args!("{text}"));
    never_sent(Code::InvalidArgument, text)
}

fn warn_once(warned: &Once, method: &str, text: std::fmt::Arguments<'_>) {
    warned.call_once(|| tracing::warn!(method, "{text}"));
}

/// Returns a user metadata key that is set on the configuration, but whose values the call does not send.
/// Ignores keys that the call overrides.
fn dropped_key<'a>(
    call_options: &CallOptions,
    configuration_options: Option<&'a CallOptions>,
    builder_options: Option<&CallOptions>,
) -> Option<&'a str> {
    fn headers(options: Option<&CallOptions>) -> Option<&http::HeaderMap> {
        options?.metadata.as_deref().map(MetadataMap::as_ref)
    }

    let configured = headers(configuration_options)?;
    configured.keys().map(http::HeaderName::as_str).find(|key| {
        let values =
            |options| headers(options).map(|all| all.get_all(*key)).filter(|all| all.iter().next().is_some());
        let sent = values(Some(call_options));
        !key.starts_with(OWN_KEY_PREFIX)
            && sent != values(configuration_options)
            && sent == values(builder_options)
    })
}

/// Returns the default timeout for a call to a single node in this pool.
pub(super) fn default_timeout(pool: &Pool) -> Timeout {
    let options = pool.options();
    options
        .call_options
        .as_ref()
        .and_then(|options| options.timeout)
        .unwrap_or(Timeout::After(options.timeout))
}

/// Makes an `each` call's `timeout` available to the calls inside `function`, so that their errors can
/// mention it.
pub(super) fn with_timeout_of_each<T: 'static>(
    timeout: Timeout,
    function: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    Box::pin(TIMEOUT_OF_EACH.scope(timeout, function))
}

/// If a call inside an `each` function hit its default timeout, notes in its error that the longer `each`
/// timeout did not apply.
#[cold]
pub(super) fn note_timeout_of_each(flight: &Flight, error: &mut NodeError) {
    let timeout = TIMEOUT_OF_EACH.try_with(|timeout| *timeout).ok();
    note_longer_timeout(flight, error, timeout, "`each` does not apply to the calls inside it");
}

/// If a failover hit its default timeout, notes in its error that the configuration's longer timeout did not
/// apply.
pub(super) fn note_timeout_of_failover(flight: &Flight, error: &mut NodeError) {
    let timeout = flight.targets.call_options().and_then(|options| options.timeout);
    note_longer_timeout(flight, error, timeout, "the configuration does not apply to a failover");
}

fn note_longer_timeout(flight: &Flight, error: &mut NodeError, ignored: Option<Timeout>, why: &str) {
    let (Some(ignored), Some(deadline), Some(pool)) = (ignored, flight.deadline(), flight.targets.pool())
    else {
        return;
    };

    let applied = deadline - flight.started;
    let default = default_timeout(pool);
    if Timeout::After(applied) == default && ignored > default && flight.is_near_or_past_deadline() {
        let (ignored, fix) = match ignored {
            Timeout::After(timeout) => (format!("timeout of {timeout:?}"), "timeout(..)"),
            Timeout::Never => ("`no_timeout`".to_owned(), "no_timeout()"),
        };
        error.set_note(format!(
            "the call timed out after {applied:?}, because the {ignored} set on {why}: add `.{fix}` to the \
             call"
        ));
    }
}
