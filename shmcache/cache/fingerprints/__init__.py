"""Fingerprints: what a memoized call depends on besides its key (docs/internals/fingerprints.md).

functions   the fingerprint of a memoized function or a loader
contents    any value as text that is the same in every process
reach       the code and the module-level statements that a function can reach
identities  numbers that tell apart objects whose contents do not
bytecode    facts about a code object
sources     facts about a module's source file
"""
