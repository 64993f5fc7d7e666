package memory

import (
	"os"
	"regexp"
	"strconv"
	"testing"
)

func TestReleaseBinaryPages(t *testing.T) {
	before := residentFileKiB(t)
	if err := dropResidentExecutablePages(); err != nil {
		t.Fatal(err)
	}
	// The test keeps running in the same binary. The pages that it needs have
	// been reloaded by now, but they are only a part of the total.
	if after := residentFileKiB(t); after > before*9/10 {
		t.Errorf("%d KiB of files are resident, want at most 90%% of the earlier %d", after, before)
	}
}

// residentFileKiB returns the resident size of the process's file mappings, in
// KiB.
func residentFileKiB(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`RssFile:\s+(\d+) kB`).FindSubmatch(text)
	if m == nil {
		t.Fatalf("no RssFile in %s", text)
	}
	n, err := strconv.Atoi(string(m[1]))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestParseMapping(t *testing.T) {
	for line, want := range map[string]memoryMapping{
		"00400000-0147a000 r-xp 00000000 fe:00 10027651                           /usr/local/bin/waypoint": {
			start: 0x400000, end: 0x147a000, path: "/usr/local/bin/waypoint",
		},
		"02a0a000-02abe000 rw-p 0260a000 fe:00 10027651                           /usr/local/bin/waypoint": {
			start: 0x2a0a000, end: 0x2abe000, writable: true, path: "/usr/local/bin/waypoint",
		},
		"02a0a000-02abe000 r--s 0260a000 fe:00 10027651    /tmp/waypoint (deleted)": {
			start: 0x2a0a000, end: 0x2abe000, writable: true, path: "/tmp/waypoint (deleted)",
		},
		"7f0000000000-7f0000001000 rw-p 00000000 00:00 0":               {},
		"7f0000001000-7f0000000000 r--p 00000000 00:00 0    /backwards": {},
	} {
		got, ok := parseMapping(line)
		if got != want || ok != (want.path != "") {
			t.Errorf("parseMapping(%q) = %+v %v, want %+v", line, got, ok, want)
		}
	}
}
