//! The services that a node offers to clients and administrators.

mod admin;
mod identity;
mod kv;
mod members;

pub(crate) use self::admin::AdminService;
pub(crate) use self::identity::IdentityService;
pub(crate) use self::kv::KvService;
pub(crate) use self::members::MemberListService;
