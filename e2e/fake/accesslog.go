package fake

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"sync"
)

// AccessLog is the path of the access log of all waypoints of the process: istiod keeps the file logger that it made first for
// good. Request ids tell the lines apart.
var AccessLogPath = sync.OnceValue(func() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("waypoint-access-%d.log", os.Getpid()))
})

// logReader follows [AccessLog]. It reads each line once: the file has the lines of hundreds of meshes.
type accessLogReader struct{ offset int64 }

// logFromNow leaves out what has been written so far.
func tailAccessLog() accessLogReader {
	info, err := os.Stat(AccessLogPath())
	if err != nil { // nobody has written yet
		return accessLogReader{}
	}
	return accessLogReader{info.Size()}
}

// next returns the lines that have begun and ended since the last call.
func (r *accessLogReader) readNewLines() ([]map[string]any, error) {
	f, err := os.Open(AccessLogPath())
	if os.IsNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	// With the byte before, the first line is what is left of one that began earlier: its end, at least.
	from := max(r.offset-1, 0)
	text, err := io.ReadAll(io.NewSectionReader(f, from, math.MaxInt64-from))
	if err != nil {
		return nil, err
	}
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	end := from + int64(len(text))
	if r.offset > 0 {
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	r.offset = max(r.offset, end)
	var lines []map[string]any
	for line := range bytes.Lines(text) {
		fields := map[string]any{}
		if err := json.Unmarshal(line, &fields); err != nil {
			return nil, fmt.Errorf("access log: %w in %s", err, line)
		}
		lines = append(lines, fields)
	}
	return lines, nil
}
