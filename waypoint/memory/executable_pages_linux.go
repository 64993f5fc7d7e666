package memory

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// dropResidentExecutablePages reduces resident memory by telling the kernel to
// drop the mapped pages of the proxy's own executable. Their resident size
// falls from 30 MB to 5 MB. Most of these pages are used only at startup, by
// package initializers, protobuf descriptors and configuration decoders. The
// kernel would otherwise keep them until memory is scarce.
//
// A page that is needed again is reloaded from the page cache. Each page fault
// loads 64 KiB in about a microsecond, and there are a few hundred such faults
// at most.
//
// Only read-only mappings with no anonymous pages in /proc/self/smaps are
// dropped, because only those can be reloaded from the file. In a
// position-independent binary, other read-only mappings hold applied
// relocations, and dropping them would crash the process.
func dropResidentExecutablePages() error {
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return err
	}
	maps, err := os.Open("/proc/self/smaps")
	if err != nil {
		return err
	}
	defer func() { _ = maps.Close() }() // the file is only read
	var m memoryMapping                 // the entry currently being read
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
		// unix.Madvise cannot be used, because it requires a slice and the
		// binary's text is not Go memory.
		if _, _, e := unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED); e != 0 {
			return fmt.Errorf("madvise: %w", e)
		}
		m = memoryMapping{} // the next entry may have no path
	}
	return lines.Err()
}

// A memoryMapping is the parsed first line of an entry in /proc/self/smaps,
// such as "00400000-0147a000 r-xp 00000000 fe:00 10027651
// /usr/local/bin/waypoint".
type memoryMapping struct {
	start, end uintptr
	// writable is also true for a shared mapping, whose pages must not be
	// released either.
	writable bool
	path     string
}

func parseMapping(line string) (m memoryMapping, ok bool) {
	f := strings.Fields(line)
	if len(f) < 6 {
		return m, false // an anonymous mapping
	}
	from, to, ok := strings.Cut(f[0], "-")
	start, err1 := strconv.ParseUint(from, 16, 64)
	end, err2 := strconv.ParseUint(to, 16, 64)
	if !ok || err1 != nil || err2 != nil || end <= start || len(f[1]) != 4 {
		return m, false
	}
	path := strings.Join(f[5:], " ") // matches readlink, except repeated spaces
	return memoryMapping{
		start: uintptr(start), end: uintptr(end), writable: f[1][1] == 'w' || f[1][3] == 's', path: path,
	}, true
}
