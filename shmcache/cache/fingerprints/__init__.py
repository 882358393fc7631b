"""Fingerprints: what a memoized call depends on besides its key (docs/internals/fingerprints.md).

functions   the fingerprint of a memoized function or a loader
contents    any value as text that is the same in every process
reach       the code and the module-level statements that a function can reach
variables   the values of the global variables of a script or notebook
watches     notices that a variable has changed since a fingerprint was computed
tracking    computes a memoized function's fingerprint again when that has happened
doubles     the mocks and patches of this process; `isolation` keeps their results private
identities  numbers that tell apart objects whose contents do not
django_state  Django's settings, and what a model holds besides its fields
bytecode    facts about a code object
sources     facts about a module's source file
imports     when a module was imported, and whether its file has changed since
literals    compares a global variable that derives from literals with its statements
"""
