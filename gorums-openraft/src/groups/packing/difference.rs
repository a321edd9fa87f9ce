//! Measures how a decoded copy differs from the original value.

use std::any::type_name;
use std::collections::{HashMap, HashSet};

use serde::Serialize;

use super::Unsendable;
use super::walk::{Form, Part, UNIT, walk};

/// The difference between a value and its decoded copy. A smaller difference means a closer copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Difference {
    /// Whether any part changed its type, as when an untagged enum is decoded as a different variant.
    changes_type: bool,
    /// The number of places in which the values differ.
    places: usize,
}

/// A tally of the parts with one path and kind. The original value's parts are added, and the copy's parts
/// are subtracted.
#[derive(Default, PartialEq)]
struct Balance {
    count: i64,
    values: i64,
}

/// Balances keyed by `(path, kind)`.
type Balances = HashMap<(u64, u64), Balance>;

impl Difference {
    pub(super) fn between<T: Serialize>(original: &T, copy: &T) -> Self {
        let mut balances = Balances::new();
        for form in [Form::Compact, Form::Text] {
            for (value, sign) in [(original, 1), (copy, -1)] {
                walk(value, form, &mut add_to(&mut balances, sign));
            }
        }
        Self::from_balances(balances)
    }

    fn from_balances(mut balances: Balances) -> Self {
        balances.retain(|_, balance| *balance != Balance::default());

        // Becoming null does not count as a type change, because a dynamically typed field with
        // `skip_deserializing` is meant to be decoded as null.
        let paths = |sign| -> HashSet<u64> {
            let typed = balances
                .iter()
                .filter(|((_, kind), balance)| *kind != UNIT && balance.count.signum() == sign);
            typed.map(|((path, _), _)| *path).collect()
        };

        Self { changes_type: !paths(1).is_disjoint(&paths(-1)), places: balances.len() }
    }

    /// Fails if the copy of a `T` is too different to stand in for the original.
    pub(crate) fn check<T>(self) -> Result<(), Unsendable> {
        if self.changes_type {
            let reason = "it deserializes as a different variant of an enum. If the enum is untagged, reorder its \
                variants or add a tag. If `Deserialize` changes a variant on purpose, make that change before \
                you submit the command";
            return Err(Unsendable { name: type_name::<T>(), reason: reason.to_owned() });
        }
        Ok(())
    }

    pub(crate) fn is_none(self) -> bool {
        self.places == 0
    }
}

/// Returns a visitor that adds or subtracts parts, depending on `sign`. It is not generic, so that all types
/// share one serializer.
fn add_to(balances: &mut Balances, sign: i64) -> impl FnMut(Part) {
    move |part| {
        let balance = balances.entry((part.path, part.kind)).or_default();
        balance.count += sign;
        balance.values = balance.values.wrapping_add(part.value.cast_signed().wrapping_mul(sign));
    }
}
