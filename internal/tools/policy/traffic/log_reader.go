package traffic

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// LogReaderOptions specifies the format of the access logs that a [LogReader]
// parses.
type LogReaderOptions struct {
	// Format is the format of text logs, in Envoy's notation. If it is empty,
	// the default formats of Istio and Envoy are recognized.
	Format string
	// JSONFieldKeys maps a field to the key under which JSON logs store it. The
	// valid fields are method, path, host, identity, address, destination,
	// cluster and status.
	JSONFieldKeys map[string]string
}

// maxLineBytes is the maximum length of a log line. Request headers are limited
// to 60 KiB by default, and a log line contains only a few of them.
const maxLineBytes = 1 << 20

// maxDocumentBytes is the maximum size of a JSON value. A response from a log
// service holds thousands of lines in one value, and one page of results is a
// few MiB.
const maxDocumentBytes = 64 << 20

// formatDetectionBytes is the number of bytes at the start of a file that are
// inspected to detect its format.
const formatDetectionBytes = 1 << 16

// An UnparsedLine is a line that could not be parsed as a log entry.
type UnparsedLine struct {
	File string
	Line int
	Text string // the start of the line
}

// ReadStats counts the lines and entries that a [LogReader] has read from
// access logs, including the lines that it could not parse.
type ReadStats struct {
	LineCount, EntryCount int
	// ApplicationLogLineCount counts empty lines and lines from the proxy's own
	// application log.
	ApplicationLogLineCount int
	// UnparsedLines counts the lines that could not be parsed. UnparsedExamples
	// holds the first few of them.
	UnparsedLines    int
	UnparsedExamples []UnparsedLine
	// InvalidRequests counts the malformed HTTP requests. They reached no policy,
	// and are not entries.
	InvalidRequests int
	// TruncatedFiles lists the files that ended unexpectedly, such as a
	// compressed file that was still being written.
	TruncatedFiles []string
	// ReroutedRequests counts the requests that a route sent to a different
	// Service than the one that the client called. Policies are evaluated for
	// the Service that was called.
	ReroutedRequests int
	// JSONFieldNames describes which keys of a JSON log were used for which
	// fields, such as `host is "authority"`.
	JSONFieldNames []string
	// ObservedTimeRanges describe the periods covered by the output of
	// "waypoint authz observe".
	ObservedTimeRanges []ObservationWindow
	// DamagedCallFiles lists the files of that output that are truncated or have a
	// line that could not be parsed.
	DamagedCallFiles []string
}

// A LogReader parses access logs, one file after another, and accumulates
// statistics about them.
type LogReader struct {
	hasCalls        bool // the current file has output of "waypoint authz observe"
	inAgentConfig   bool // the lines are the YAML that Istio's agent logs when it starts
	Stats           ReadStats
	textLogFormats  []*TextLogFormat
	jsonFieldMapper *jsonFieldMapper
	servicesByIP    map[netip.Addr]string // Service host names by dialed address
	// currentFileName and lineNumber locate the line that is being read.
	currentFileName string
	lineNumber      int
	err             error // stops the current Read
}

// NewLogReader returns a LogReader configured by o. It returns an error if o
// has an invalid format or field name.
func NewLogReader(o LogReaderOptions) (*LogReader, error) {
	r := &LogReader{servicesByIP: map[netip.Addr]string{}}
	var err error
	if r.jsonFieldMapper, err = newJSONFieldMapper(o.JSONFieldKeys); err != nil {
		return nil, err
	}
	formats := []string{IstioFormat + ` "%DYNAMIC_METADATA(authz:reason)%"`, IstioFormat, EnvoyFormat}
	if o.Format != "" {
		formats = []string{o.Format}
	}
	for _, text := range formats {
		f, err := ParseFormat(text)
		if err != nil {
			return nil, err
		}
		if o.Format == "" {
			// The default formats do not need the slow pattern, which would be
			// tried for every line of another kind.
			f.lineRegexp = nil
		}
		r.textLogFormats = append(r.textLogFormats, f)
	}
	return r, nil
}

// Read calls onEntry for every entry in the access log, in order. The entry is
// valid only until onEntry returns. The log may be compressed with gzip or
// bzip2.
func (r *LogReader) Read(name string, log io.Reader, onEntry func(*LogEntry)) error {
	faults := func() int { return r.Stats.UnparsedLines + len(r.Stats.TruncatedFiles) }
	before := faults()
	r.hasCalls = false
	r.inAgentConfig = false
	err := r.read(name, log, onEntry)
	if r.hasCalls && faults() > before {
		r.Stats.DamagedCallFiles = append(r.Stats.DamagedCallFiles, name)
	}
	return err
}

func (r *LogReader) read(name string, log io.Reader, onEntry func(*LogEntry)) error {
	plain, err := decompress(bufio.NewReaderSize(log, 1<<16))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	text := transform.NewReader(plain, unicode.BOMOverride(transform.Nop))
	lines := bufio.NewReaderSize(text, formatDetectionBytes)
	start, _ := lines.Peek(formatDetectionBytes) //nolint:errcheck // a shorter file yields fewer bytes
	// Log rotation can leave zeros at the start of a file, and a crash at its end.
	if bytes.IndexByte(bytes.Trim(start, "\x00"), 0) >= 0 {
		return fmt.Errorf("%s: unsupported text encoding or archive: extract the file, or save it as UTF-8", name)
	}
	limit := maxLineBytes
	if isJSONDocument(start) {
		limit = maxDocumentBytes
		lines = bufio.NewReaderSize(newJSONLinesReader(lines), 1<<16)
	} else if p := r.detectCSV(start); p != nil {
		return p.read(name, lines, onEntry)
	}
	for number := 1; ; number++ {
		line, err := readLine(lines, limit)
		if err != nil && !errors.Is(err, io.EOF) {
			if errors.Is(err, io.ErrUnexpectedEOF) {
				r.Stats.TruncatedFiles = append(r.Stats.TruncatedFiles, name)
				return nil
			}
			return fmt.Errorf("%s: line %d: %w", name, number, err)
		}
		if err := manifest.CheckLineEnd(line); err != nil {
			return fmt.Errorf("%s: line %d: %w", name, number, err)
		}
		if len(line) > 0 || err == nil {
			r.processLine(name, number, line, onEntry)
		}
		if r.err != nil {
			return r.err
		}
		if errors.Is(err, io.EOF) {
			r.recordJSONFieldNames()
			return nil
		}
	}
}

// recordJSONFieldNames sets r.Stats.JSONFieldNames from the JSON keys used so
// far.
func (r *LogReader) recordJSONFieldNames() {
	r.Stats.JSONFieldNames = nil
	for _, key := range slices.Sorted(maps.Keys(r.jsonFieldMapper.displayNames)) {
		if word := r.jsonFieldMapper.displayNames[key]; word != "" {
			r.Stats.JSONFieldNames = append(r.Stats.JSONFieldNames, fmt.Sprintf("%s is %q", word, key))
		}
	}
	slices.Sort(r.Stats.JSONFieldNames)
}

// readLine returns the next line without its line ending. It returns an error if
// the line is longer than limit.
func readLine(r *bufio.Reader, limit int) (line []byte, err error) {
	for {
		part, err := r.ReadSlice('\n')
		line = append(line, part...)
		text := bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r"))
		if len(text) > limit {
			return nil, fmt.Errorf("the line exceeds the limit of %d MiB; remove it", limit>>20)
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return bytes.TrimRight(line, "\r\n"), err
		}
	}
}

// A limitReader fails with err once it has read remainingBytes. Without it, a value that
// does not end would load the rest of a file into memory.
type limitReader struct {
	src            io.Reader
	remainingBytes int
	err            error
}

func (r *limitReader) Read(p []byte) (int, error) {
	if r.remainingBytes <= 0 {
		return 0, r.err
	}
	n, err := r.src.Read(p[:min(len(p), r.remainingBytes)])
	r.remainingBytes -= n
	return n, err
}

func (r *LogReader) processLine(name string, number int, raw []byte, onEntry func(*LogEntry)) {
	r.currentFileName = name
	r.lineNumber = number
	text := string(raw)
	if n := r.readEntries(text, 0, onEntry); n == 0 {
		r.countSkippedLine(text)
	}
}

// countSkippedLine counts a line that is not a log entry, either as a line of
// the proxy's own log or as unparsed.
func (r *LogReader) countSkippedLine(text string) {
	if isProxyLogLine(text) {
		r.inAgentConfig = strings.Contains(text, "Effective config: ")
		r.countProxyLogLine()
	} else if r.inAgentConfig {
		r.countProxyLogLine()
	} else {
		r.countUnparsedLine(text)
	}
}

func (r *LogReader) countProxyLogLine() {
	r.Stats.LineCount++
	r.Stats.ApplicationLogLineCount++
}

func (r *LogReader) countUnparsedLine(text string) {
	r.Stats.LineCount++
	r.Stats.UnparsedLines++
	if len(r.Stats.UnparsedExamples) < 3 {
		r.Stats.UnparsedExamples = append(r.Stats.UnparsedExamples,
			UnparsedLine{r.currentFileName, r.lineNumber, truncateUTF8(text, 120)})
	}
}

// maxNestingDepth limits how deeply a log line may be nested in objects, lists
// and other lines. For example, a container's line can be inside a collector's
// JSON inside a log service's response.
const maxNestingDepth = 10

// readEntries calls onEntry for every log entry in text and returns their
// number. A line usually has at most one entry, but a log service's response
// can have many.
func (r *LogReader) readEntries(text string, depth int, onEntry func(*LogEntry)) int {
	text = strings.TrimSpace(text)
	if depth > maxNestingDepth {
		return 0
	}
	for _, f := range r.textLogFormats {
		if e := (LogEntry{}); f.parseLine(text, &e) {
			return r.emitEntry(&e, onEntry)
		}
	}
	if fields, ok := parseZtunnelLine(text); ok {
		// Otherwise the line may be embedded in JSON, with its quotes escaped.
		if n := r.readZtunnelConnection(fields, onEntry); n > 0 {
			return n
		}
	}
	if value, ok := extractJSON(text); ok {
		return r.readJSONValue(value, depth, onEntry)
	}
	if e := (LogEntry{}); strings.Count(text, "=") > 2 && !isProxyLogLine(text) { // logfmt
		if ok, _ := r.jsonFieldMapper.parseObject(parseLogfmt(text), &e); ok {
			return r.emitEntry(&e, onEntry)
		}
	}
	return 0
}

func (r *LogReader) emitEntry(e *LogEntry, onEntry func(*LogEntry)) int {
	if !e.isValidUTF8() {
		return 0
	}
	r.Stats.LineCount++
	if e.invalidRequest {
		r.Stats.InvalidRequests++
		return 1
	}
	r.Stats.EntryCount++
	r.inAgentConfig = false
	r.restoreOriginallyCalledService(e)
	onEntry(e)
	return 1
}

// isValidUTF8 reports whether the strings in e are valid UTF-8. Policies are
// UTF-8, and replacing an invalid byte would produce a different path.
func (e *LogEntry) isValidUTF8() bool {
	return utf8.ValidString(e.Path) && utf8.ValidString(e.Method) && utf8.ValidString(e.Host) &&
		utf8.ValidString(e.ClientIdentity) && utf8.ValidString(e.ServiceHost)
}

// proxyLogPattern matches a line of the application log of Istio's agent, Envoy
// or gowaypoint, in text format. Collectors write the tabs in such lines as \t,
// and some exports replace them with spaces.
var proxyLogPattern = lazyregexp.New(
	`(\t|\\t|\dZ +)(debug|info|warn|warning|error|critical|fatal)(\t|\\t| )|(^|")\[[0-9-]+[ T][0-9:.]+\]\[\d+\]\[[a-z]+\]|\blevel=[A-Z]+ msg=`)

// jsonLogLevelFieldPattern and httpRequestLinePattern distinguish a proxy's own
// JSON log messages from its access log. The first matches a "level" key, and
// the second matches text such as "GET / HTTP/1". A line is a proxy message if
// it matches only the first. The second check is needed because log collectors
// also add a level to access log lines.
var jsonLogLevelFieldPattern, httpRequestLinePattern = regexp.MustCompile(`"level": ?"[A-Za-z]+"`),
	regexp.MustCompile(`[A-Z] /\S* HTTP/\d`)

func isProxyLogLine(text string) bool {
	return strings.TrimSpace(text) == "" || proxyLogPattern().MatchString(text) ||
		(jsonLogLevelFieldPattern.MatchString(text) && !httpRequestLinePattern.MatchString(text))
}

func truncateUTF8(s string, limit int) string {
	s = strings.ToValidUTF8(s, "?")
	if len(s) <= limit {
		return s
	}
	for !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit] + "…"
}
