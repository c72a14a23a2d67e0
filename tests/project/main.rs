//! The project beside the library: its guides and their commands, and the README's programs.

mod architecture;
mod commands;
mod guides;
mod readme;
