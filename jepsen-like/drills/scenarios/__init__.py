"""The drills, by subject. Every module here is loaded."""
