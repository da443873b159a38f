package serve

// hostFacts describes the host's resource limits.
type hostFacts struct {
	openFiles    uint64 // open file limit; 0 = unknown
	openFilesErr error  // why the limit could not be raised
	memoryLimit  int64  // of the garbage collector, bytes
	fileSystem   string // of the data directory; empty = unknown
	free, total  uint64 // bytes of the disk
	spaceErr     error
}

// enoughFiles is the open file limit below which a broker warns. Connections and partitions both need descriptors.
const enoughFiles = 65_536

// leastFiles is the minimum number of descriptors reserved for storage, if the limit is at least twice as high.
const leastFiles = 64

// roomForConnections limits connections by the open file limit (0 = unknown). It reserves a quarter for storage, and at
// least leastFiles if the limit is twice that, so that clients cannot prevent the creation of a segment.
func roomForConnections(want int, openFiles uint64) int {
	if openFiles == 0 {
		return want
	}
	kept := min(max(openFiles/4, leastFiles), openFiles/2)
	return int(min(uint64(want), openFiles-kept))
}

// roomForIdleSegments returns how many unused segments may keep their two files open, or 0 for storage's default. They get
// half of the quarter that is reserved for storage.
func roomForIdleSegments(openFiles uint64) int {
	const usual = 1024
	if n := openFiles / 4 / 2 / 2; n < usual {
		return int(n)
	}
	return 0
}
