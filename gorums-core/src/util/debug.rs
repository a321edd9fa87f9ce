//! `Debug` for types of which only a part can be shown, or is worth it.

/// Implements `Debug` by the name of a type and what is given, as in `impl_debug! { Node, |node| id = node.id() }`.
macro_rules! impl_debug {
    (
        $name:ident $(<$($lifetime:lifetime,)? $($param:ident $(: $bound:path)?),+>)?
        $(, |$this:ident| $($field:ident = $value:expr),+)?
    ) => {
        impl $(<$($param $(: $bound)?),+>)? std::fmt::Debug for $name $(<$($lifetime,)? $($param),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $(let $this = self;)?
                f.debug_struct(stringify!($name))$($(.field(stringify!($field), &$value))+)?.finish_non_exhaustive()
            }
        }
    };
}
