//! The RESP codec behind wire/redis/.

pub mod replies;
