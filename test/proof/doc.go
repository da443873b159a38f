// Package proof injects faults into clusters of real broker processes, and checks what their clients saw. It needs
// Linux, root, loop devices, ip, nft, nsenter and mkfs.ext4. See docs/contributing/cluster-testing.md.
package proof
