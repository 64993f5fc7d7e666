package traffic

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// Options of a Reader.
type Options struct {
	// Format of text logs, in Envoy's notation; "" knows Istio's default and Envoy's.
	Format string
	// Fields say under which name JSON logs have a field: method, path, host, identity, address, destination, cluster or status.
	Fields map[string]string
}

// maxLine is the longest line that is read: a request's head has 60 KiB at most by default, and a log line little of it.
const maxLineBytes = 1 << 20

// maxDocument is the longest value of JSON: answers of log services have thousands of lines in one, and a page of theirs is a few MiB.
const maxDocumentBytes = 64 << 20

// headSize is how much of a file is looked at to know its form.
const sniffSize = 1 << 16

// Unread is a line that is no entry.
type UnparsedLine struct {
	File string
	Line int
	Text string // its beginning
}

// Stats say what was read.
type Stats struct {
	Lines, Entries int
	// Others are lines of the proxy's own log, and empty ones.
	ProxyLogLines int
	// Unread counts the lines that could not be read; Examples has the first of them.
	UnparsedLines    int
	UnparsedExamples []UnparsedLine
	// Cut are files that end in the middle, as of a compressed one that was still being written.
	TruncatedFiles []string
	// Routed counts the requests that a route led to another Service than the one they called. Policies are asked about the one that was called.
	ReroutedRequests int
	// Names are how a JSON log calls the fields, such as `host is "authority"`.
	JSONFieldNames []string
	// Windows describe the periods covered by the output of "waypoint authz observe".
	Windows []Window
}

// Reader reads logs, one after the other.
type Reader struct {
	Stats        Stats
	formats      []*Format
	jsonFields   *jsonFieldMapper
	servicesByIP map[netip.Addr]string // Services by the address that their clients dial
	// file and number are those of the line that is being read.
	file       string
	lineNumber int
	err        error // ends the read
}

// NewReader returns an error for an option that cannot be read.
func NewReader(o Options) (*Reader, error) {
	r := &Reader{servicesByIP: map[netip.Addr]string{}}
	var err error
	if r.jsonFields, err = newJSONFieldMapper(o.Fields); err != nil {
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
			f.pattern = nil // it would be tried for each line of another kind, and these formats do without
		}
		r.formats = append(r.formats, f)
	}
	return r, nil
}

// Read hands each entry of a log to each, in their order. An entry is good until each returns. The log may be compressed with gzip or bzip2.
func (r *Reader) Read(name string, log io.Reader, each func(*Entry)) error {
	plain, err := decompress(bufio.NewReaderSize(log, 1<<16))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	lines := bufio.NewReaderSize(plain, sniffSize)
	start, _ := lines.Peek(sniffSize) //nolint:errcheck // a shorter file is judged by what it has
	if mark := []byte("\ufeff"); bytes.HasPrefix(start, mark) {
		start = start[len(mark):]
		_, _ = lines.Discard(len(mark)) // what has been seen is there
	}
	if bytes.IndexByte(start, '\n') < 0 && bytes.IndexByte(start, '\r') >= 0 {
		lines = bufio.NewReaderSize(&crToLFReader{lines}, sniffSize)
		start, _ = lines.Peek(sniffSize) //nolint:errcheck // as above
	}
	limit := maxLineBytes
	if isJSONDocument(start) {
		limit = maxDocumentBytes
		lines = bufio.NewReaderSize(&jsonLinesReader{decoder: json.NewDecoder(lines)}, 1<<16)
	} else if t := r.detectCSV(start); t != nil {
		return t.read(name, lines, each)
	}
	for number := 1; ; number++ {
		line, tooLong, err := readLine(lines, limit)
		if err != nil && !errors.Is(err, io.EOF) {
			if errors.Is(err, io.ErrUnexpectedEOF) {
				r.Stats.TruncatedFiles = append(r.Stats.TruncatedFiles, name)
				return nil
			}
			return fmt.Errorf("%s: line %d: %w", name, number, err)
		}
		if len(line) > 0 || err == nil {
			r.processLine(name, number, line, tooLong, each)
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

// named tells how a JSON log calls the fields.
func (r *Reader) recordJSONFieldNames() {
	r.Stats.JSONFieldNames = nil
	for _, key := range slices.Sorted(maps.Keys(r.jsonFields.usedNames)) {
		if word := r.jsonFields.usedNames[key]; word != "" {
			r.Stats.JSONFieldNames = append(r.Stats.JSONFieldNames, fmt.Sprintf("%s is %q", word, key))
		}
	}
	slices.Sort(r.Stats.JSONFieldNames)
}

// readLine returns a line without its end. Of one that is too long it returns the beginning.
func readLine(r *bufio.Reader, limit int) (line []byte, tooLong bool, err error) {
	for {
		part, err := r.ReadSlice('\n')
		if len(line)+len(part) <= limit {
			line = append(line, part...)
		} else {
			tooLong = true
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return bytes.TrimRight(line, "\r\n"), tooLong, err
		}
	}
}

func (r *Reader) processLine(name string, number int, raw []byte, tooLong bool, each func(*Entry)) {
	r.file, r.lineNumber = name, number
	switch text := string(raw); {
	case tooLong:
		r.countUnparsedLine(text)
	case r.readEntries(text, 0, each) == 0:
		r.countNonEntry(text)
	}
}

// noEntry counts a line that is the proxy's own, or is not understood.
func (r *Reader) countNonEntry(text string) {
	if isProxyLogLine(text) {
		r.countProxyLogLine()
	} else {
		r.countUnparsedLine(text)
	}
}

func (r *Reader) countProxyLogLine() {
	r.Stats.Lines++
	r.Stats.ProxyLogLines++
}

func (r *Reader) countUnparsedLine(text string) {
	r.Stats.Lines++
	r.Stats.UnparsedLines++
	if len(r.Stats.UnparsedExamples) < 3 {
		r.Stats.UnparsedExamples = append(r.Stats.UnparsedExamples,
			UnparsedLine{r.file, r.lineNumber, truncate(text, 120)})
	}
}

// maxDepth is how deep a line may stand in objects, lists and other lines: that of a container in the JSON of a collector in the answer of a log service.
const maxNestingDepth = 10

// entries hands on what a line has, and what stands in it: none, one, or the many of a log service's answer.
func (r *Reader) readEntries(text string, depth int, each func(*Entry)) int {
	text = strings.TrimSpace(text)
	if depth > maxNestingDepth {
		return 0
	}
	for _, f := range r.formats {
		if e := (Entry{}); f.parseLine(text, &e) {
			return r.emitEntry(&e, each)
		}
	}
	if fields, ok := parseZtunnelLine(text); ok {
		if n := r.readZtunnelConnection(fields, each); n > 0 { // else it may stand in JSON, with its quotes escaped
			return n
		}
	}
	if value, ok := extractJSON(text); ok {
		return r.readJSONValue(value, depth, each)
	}
	if e := (Entry{}); strings.Count(text, "=") > 2 && !isProxyLogLine(text) { // logfmt
		if ok, _ := r.jsonFields.parseObject(parseLogfmt(text), &e); ok {
			return r.emitEntry(&e, each)
		}
	}
	return 0
}

func (r *Reader) emitEntry(e *Entry, each func(*Entry)) int {
	if !e.isValidUTF8() {
		return 0
	}
	r.Stats.Lines++
	r.Stats.Entries++
	r.restoreCalledService(e)
	each(e)
	return 1
}

// valid refuses text that is not UTF-8: policies are, and a replaced byte would be another path.
func (e *Entry) isValidUTF8() bool {
	return utf8.ValidString(e.Path) && utf8.ValidString(e.Method) && utf8.ValidString(e.Host) &&
		utf8.ValidString(e.Source) && utf8.ValidString(e.Service)
}

// other is a line of a proxy's own log: istio's agent, Envoy, and gowaypoint as text. Collectors write its tabs as \t, and some exports as spaces.
var proxyLogPattern = regexp.MustCompile(
	`(\t|\\t|\dZ +)(debug|info|warn|warning|error|critical|fatal)(\t|\\t| )|(^|")\[[0-9-]+[ T][0-9:.]+\]\[\d+\]\[[a-z]+\]|\blevel=[A-Z]+ msg=`)

// withLevel is such a line as JSON. Collectors give a level to access logs too, so it is none if it has a request line.
var jsonLevelPattern, requestLinePattern = regexp.MustCompile(`"level": ?"[A-Za-z]+"`),
	regexp.MustCompile(`[A-Z] /\S* HTTP/\d`)

func isProxyLogLine(text string) bool {
	return strings.TrimSpace(text) == "" || proxyLogPattern.MatchString(text) ||
		jsonLevelPattern.MatchString(text) && !requestLinePattern.MatchString(text)
}

func truncate(s string, limit int) string {
	s = strings.ToValidUTF8(s, "?")
	if len(s) <= limit {
		return s
	}
	for !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit] + "…"
}
