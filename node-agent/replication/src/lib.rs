//! Moves, clones, replicates and backs up the volumes of a node.
