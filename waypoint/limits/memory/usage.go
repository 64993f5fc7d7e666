package memory

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
)

// ContainerFraction is the fraction of the container's memory limit that the
// proxy uses as its own limit, as in pilot-agent. The rest is left for the
// program's code.
const ContainerFraction = 0.9

// codeBytes is the part of the executable that a busy proxy runs. With less room,
// the kernel keeps evicting and rereading it, and the proxy stalls.
const codeBytes = 12 << 20

// A usage is one measurement of memory. Sizes are in bytes.
type usage struct {
	live      int64 // the heap at the last collection, stacks and the runtime's own
	allocated int64 // heap objects since then, including garbage
	gaps      int64 // between heap objects; only objects of the same size can fill them
	kernel    int64
	gcCycle   int64
}

func (u usage) used() int64 { return u.live + u.kernel }

// total returns all memory that is occupied, even if it may be garbage.
func (u usage) total() int64 { return u.used() + u.allocated + u.gaps }

// readUsage measures the memory that counts against the proxy's limit.
func readUsage(c *Cgroup, limit int64) usage {
	samples := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/memory/classes/os-stacks:bytes"},
		{Name: "/memory/classes/metadata/mcache/inuse:bytes"},
		{Name: "/memory/classes/metadata/mspan/inuse:bytes"},
		{Name: "/memory/classes/metadata/other:bytes"},
		{Name: "/memory/classes/other:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }
	u := usage{
		gcCycle:   value(0),
		allocated: max(value(1)-value(3), 0),
		gaps:      value(2),
		kernel:    c.kernelBytes(limit),
	}
	for i := 3; i < len(samples); i++ {
		u.live += value(i)
	}
	return u
}

// A Cgroup reports the memory that the kernel charges to a container under
// cgroup v2. It is safe for concurrent use. A nil *Cgroup reports none.
//
// Its files stay open, so that it works when descriptors have run out.
type Cgroup struct{ stat, limit *os.File }

// OpenCgroup returns the control group of this process. It returns nil and no
// error under cgroup v1, which does not charge socket buffers.
func OpenCgroup() (*Cgroup, error) {
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	return openCgroup("/sys/fs/cgroup", string(groups))
}

// openCgroup opens the group that groups, the text of /proc/self/cgroup, names
// below root.
func openCgroup(root, groups string) (*Cgroup, error) {
	var dir string
	for line := range strings.Lines(groups) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, path, _ := strings.Cut(rest, ":")
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			return nil, nil
		}
		if controllers == "" {
			dir = path
		}
	}
	limit, err := os.Open(filepath.Join(root, dir, "memory.max"))
	if err != nil {
		return nil, err
	}
	stat, err := os.Open(filepath.Join(root, dir, "memory.stat"))
	if err != nil {
		_ = limit.Close()
		return nil, err
	}
	return &Cgroup{stat: stat, limit: limit}, nil
}

// SocketBytes returns the size of the container's socket buffers. It returns
// false if c is nil.
func (c *Cgroup) SocketBytes() (int64, bool) {
	if c == nil {
		return 0, false
	}
	return c.sum("sock"), true
}

// kernelBytes returns the kernel's memory that counts against the proxy's limit.
// It leaves out the page cache and its bookkeeping, which the kernel can free.
func (c *Cgroup) kernelBytes(limit int64) int64 {
	if c == nil {
		return 0
	}
	var text [32]byte
	n, _ := c.limit.ReadAt(text[:], 0)
	containerLimit, err := strconv.ParseFloat(string(bytes.TrimSpace(text[:n])), 64)
	if err != nil {
		return 0 // "max"; the group may also hold other processes
	}
	// A low GOMEMLIMIT already leaves room for the kernel. A small container
	// leaves too little for the code.
	spare := int64(min(ContainerFraction*containerLimit, containerLimit-codeBytes)) - limit
	return max(c.sum("sock", "kernel_stack", "pagetables", "slab_unreclaimable")-spare, 0)
}

// sum adds up the given entries of memory.stat.
func (c *Cgroup) sum(names ...string) (total int64) {
	var text [4 << 10]byte
	n, _ := c.stat.ReadAt(text[:], 0) // a short read reports io.EOF
	for line := range bytes.Lines(text[:n]) {
		key, value, _ := bytes.Cut(bytes.TrimSpace(line), []byte(" "))
		for _, name := range names {
			if string(key) == name {
				size, _ := strconv.ParseInt(string(value), 10, 64)
				total += size
			}
		}
	}
	return total
}
