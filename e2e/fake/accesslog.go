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

// AccessLogPath returns the path of the access log that all waypoints in this
// process share. They cannot have separate logs, because istiod permanently
// caches the first file logger that it creates. Tests tell the lines apart by
// request ID.
var AccessLogPath = sync.OnceValue(func() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("waypoint-access-%d.log", os.Getpid()))
})

// An accessLogReader follows the file at [AccessLogPath]. It reads each line
// only once, because the file holds the lines of hundreds of meshes.
type accessLogReader struct{ offset int64 }

// tailAccessLog returns a reader that skips everything written so far.
func tailAccessLog() accessLogReader {
	info, err := os.Stat(AccessLogPath())
	if err != nil { // the log does not exist yet
		return accessLogReader{}
	}
	return accessLogReader{info.Size()}
}

// readNewLines returns the complete lines that were written since the previous
// call, parsed as JSON objects.
func (r *accessLogReader) readNewLines() ([]map[string]any, error) {
	f, err := os.Open(AccessLogPath())
	if os.IsNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	// Start one byte early. The first line read is then always the remainder of
	// an earlier line, or at least its newline, and can be dropped.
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
