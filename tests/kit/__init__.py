"""What the suites, drills and benchmarks share. It needs only the standard library.

The runner and the drills put `tests` on the module path. Scripts in `tests/bench` and `tests/compatibility` find this
package through a symbolic link beside them.
"""
