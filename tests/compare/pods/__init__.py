"""Compares what a process sees in a pod under the kubelet and under skiff. tests/compare/kubelet runs it."""
