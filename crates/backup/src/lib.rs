//! Formats and decisions of continuous backup.
