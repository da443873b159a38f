// Package proof injects faults into clusters of real broker processes, and checks what their clients saw. It needs
// Linux, root, loop devices, ip, nft, nsenter and mkfs.ext4. See docs/contributing/simulation.md#real-clusters-under-faults.
package proof
