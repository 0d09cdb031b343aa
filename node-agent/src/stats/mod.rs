//! CPU and memory usage of the node, its pods and their containers.
