//! Guests in a few lines of text.
