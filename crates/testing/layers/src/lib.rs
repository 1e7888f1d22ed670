//! Empty. Its tests check the rules of docs/explanation/architecture.md. They are in a crate of
//! their own so that they compile in seconds.
