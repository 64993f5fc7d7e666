package memory

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// releaseBinary tells the kernel that this process does not need the pages of its own binary for now. Start-up touches most of them
// once: every package's initialisers, the descriptors of all protobuf types, the decoders of the configuration. They count as
// resident until somebody else needs the memory, though hardly any of them will be read again: 30 MB before, 5 MB after.
//
// What is needed after all comes back from the page cache, 64 KiB per fault in about a microsecond; at worst that is a few hundred
// faults once. Only mappings are given up that cannot be written and have no page of the process's own (smaps: Anonymous): what they
// hold is in the file. Where a linker has put relocations, as in position-independent binaries, a mapping that cannot be written any more was, and
// without its pages the process would crash.
func releaseBinaryPages() error {
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return err
	}
	maps, err := os.Open("/proc/self/smaps")
	if err != nil {
		return err
	}
	defer func() { _ = maps.Close() }() // only read
	var m memoryMapping                 // that the lines are about
	lines := bufio.NewScanner(maps)
	for lines.Scan() {
		anonymous, isAnonymousLine := strings.CutPrefix(lines.Text(), "Anonymous:")
		if !isAnonymousLine {
			if next, ok := parseMapping(lines.Text()); ok {
				m = next
			}
			continue
		}
		if m.writable || m.path != exe || strings.TrimSpace(anonymous) != "0 kB" {
			m = memoryMapping{}
			continue
		}
		// Not unix.Madvise: it wants a slice, and the binary's text is not Go memory.
		if _, _, e := unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED); e != 0 {
			return fmt.Errorf("madvise: %w", e)
		}
		m = memoryMapping{} // what follows may have no name
	}
	return lines.Err()
}

// mapping is the first line of an entry of /proc/self/smaps: "00400000-0147a000 r-xp 00000000 fe:00 10027651    /usr/local/bin/waypoint".
type memoryMapping struct {
	start, end uintptr
	writable   bool // or shared, which amounts to the same here: its pages are not ours alone to give up
	path       string
}

func parseMapping(line string) (m memoryMapping, ok bool) {
	f := strings.Fields(line)
	if len(f) < 6 {
		return m, false // anonymous
	}
	from, to, ok := strings.Cut(f[0], "-")
	start, err1 := strconv.ParseUint(from, 16, 64)
	end, err2 := strconv.ParseUint(to, 16, 64)
	if !ok || err1 != nil || err2 != nil || end <= start || len(f[1]) != 4 {
		return m, false
	}
	path := strings.Join(f[5:], " ") // as readlink has it, but for blanks in a row
	return memoryMapping{
		start: uintptr(start), end: uintptr(end), writable: f[1][1] == 'w' || f[1][3] == 's', path: path,
	}, true
}
