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
const maxLine = 1 << 20

// maxDocument is the longest value of JSON: answers of log services have thousands of lines in one, and a page of theirs is a few MiB.
const maxDocument = 64 << 20

// headSize is how much of a file is looked at to know its form.
const headSize = 1 << 16

// Unread is a line that is no entry.
type Unread struct {
	File string
	Line int
	Text string // its beginning
}

// Stats say what was read.
type Stats struct {
	Lines, Entries int
	// Others are lines of the proxy's own log, and empty ones.
	Others int
	// Unread counts the lines that could not be read; Examples has the first of them.
	Unread   int
	Examples []Unread
	// Cut are files that end in the middle, as of a compressed one that was still being written.
	Cut []string
	// Routed counts the requests that a route led to another Service than the one they called. Policies are asked about the one that was called.
	Routed int
	// Names are how a JSON log calls the fields, such as `host is "authority"`.
	Names []string
	// Windows describe the periods covered by the output of "waypoint authz observe".
	Windows []Window
}

// Reader reads logs, one after the other.
type Reader struct {
	Stats   Stats
	formats []*Format
	json    *jsonNames
	called  map[netip.Addr]string // Services by the address that their clients dial
	// file and number are those of the line that is being read.
	file   string
	number int
	err    error // ends the read
}

// NewReader returns an error for an option that cannot be read.
func NewReader(o Options) (*Reader, error) {
	r := &Reader{called: map[netip.Addr]string{}}
	var err error
	if r.json, err = newJSONNames(o.Fields); err != nil {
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
	lines := bufio.NewReaderSize(plain, headSize)
	head, _ := lines.Peek(headSize) //nolint:errcheck // a shorter file is judged by what it has
	if mark := []byte("\ufeff"); bytes.HasPrefix(head, mark) {
		head = head[len(mark):]
		_, _ = lines.Discard(len(mark)) // what has been seen is there
	}
	if bytes.IndexByte(head, '\n') < 0 && bytes.IndexByte(head, '\r') >= 0 {
		lines = bufio.NewReaderSize(&oldMac{lines}, headSize)
		head, _ = lines.Peek(headSize) //nolint:errcheck // as above
	}
	most := maxLine
	if isDocument(head) {
		most = maxDocument
		lines = bufio.NewReaderSize(&compacted{values: json.NewDecoder(lines)}, 1<<16)
	} else if t := r.table(head); t != nil {
		return t.read(name, lines, each)
	}
	for number := 1; ; number++ {
		line, tooLong, err := readLine(lines, most)
		if err != nil && !errors.Is(err, io.EOF) {
			if errors.Is(err, io.ErrUnexpectedEOF) {
				r.Stats.Cut = append(r.Stats.Cut, name)
				return nil
			}
			return fmt.Errorf("%s: line %d: %w", name, number, err)
		}
		if len(line) > 0 || err == nil {
			r.line(name, number, line, tooLong, each)
		}
		if r.err != nil {
			return r.err
		}
		if errors.Is(err, io.EOF) {
			r.named()
			return nil
		}
	}
}

// named tells how a JSON log calls the fields.
func (r *Reader) named() {
	r.Stats.Names = nil
	for _, key := range slices.Sorted(maps.Keys(r.json.used)) {
		if word := r.json.used[key]; word != "" {
			r.Stats.Names = append(r.Stats.Names, fmt.Sprintf("%s is %q", word, key))
		}
	}
	slices.Sort(r.Stats.Names)
}

// readLine returns a line without its end. Of one that is too long it returns the beginning.
func readLine(r *bufio.Reader, most int) (line []byte, tooLong bool, err error) {
	for {
		part, err := r.ReadSlice('\n')
		if len(line)+len(part) <= most {
			line = append(line, part...)
		} else {
			tooLong = true
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return bytes.TrimRight(line, "\r\n"), tooLong, err
		}
	}
}

func (r *Reader) line(name string, number int, raw []byte, tooLong bool, each func(*Entry)) {
	r.file, r.number = name, number
	switch text := string(raw); {
	case tooLong:
		r.unread(text)
	case r.entries(text, 0, each) == 0:
		r.noEntry(text)
	}
}

// noEntry counts a line that is the proxy's own, or is not understood.
func (r *Reader) noEntry(text string) {
	if isOther(text) {
		r.other()
	} else {
		r.unread(text)
	}
}

func (r *Reader) other() {
	r.Stats.Lines++
	r.Stats.Others++
}

func (r *Reader) unread(text string) {
	r.Stats.Lines++
	r.Stats.Unread++
	if len(r.Stats.Examples) < 3 {
		r.Stats.Examples = append(r.Stats.Examples, Unread{r.file, r.number, cut(text, 120)})
	}
}

// maxDepth is how deep a line may stand in objects, lists and other lines: that of a container in the JSON of a collector in the answer of a log service.
const maxDepth = 10

// entries hands on what a line has, and what stands in it: none, one, or the many of a log service's answer.
func (r *Reader) entries(text string, depth int, each func(*Entry)) int {
	text = strings.TrimSpace(text)
	if depth > maxDepth {
		return 0
	}
	for _, f := range r.formats {
		if e := (Entry{}); f.read(text, &e) {
			return r.entry(&e, each)
		}
	}
	if fields, ok := ztunnelLine(text); ok {
		if n := r.connection(fields, each); n > 0 { // else it may stand in JSON, with its quotes escaped
			return n
		}
	}
	if value, ok := jsonIn(text); ok {
		return r.value(value, depth, each)
	}
	if e := (Entry{}); strings.Count(text, "=") > 2 && !isOther(text) { // logfmt
		if ok, _ := r.json.read(pairs(text), &e); ok {
			return r.entry(&e, each)
		}
	}
	return 0
}

func (r *Reader) entry(e *Entry, each func(*Entry)) int {
	if !e.valid() {
		return 0
	}
	r.Stats.Lines++
	r.Stats.Entries++
	r.unroute(e)
	each(e)
	return 1
}

// valid refuses text that is not UTF-8: policies are, and a replaced byte would be another path.
func (e *Entry) valid() bool {
	return utf8.ValidString(e.Path) && utf8.ValidString(e.Method) && utf8.ValidString(e.Host) && utf8.ValidString(e.Source) && utf8.ValidString(e.Service)
}

// other is a line of a proxy's own log: istio's agent, Envoy, and gowaypoint as text. Collectors write its tabs as \t, and some exports as spaces.
var other = regexp.MustCompile(`(\t|\\t|\dZ +)(debug|info|warn|warning|error|critical|fatal)(\t|\\t| )|(^|")\[[0-9-]+[ T][0-9:.]+\]\[\d+\]\[[a-z]+\]|\blevel=[A-Z]+ msg=`)

// withLevel is such a line as JSON. Collectors give a level to access logs too, so it is none if it has a request line.
var withLevel, requestLine = regexp.MustCompile(`"level": ?"[A-Za-z]+"`), regexp.MustCompile(`[A-Z] /\S* HTTP/\d`)

func isOther(text string) bool {
	return strings.TrimSpace(text) == "" || other.MatchString(text) || withLevel.MatchString(text) && !requestLine.MatchString(text)
}

func cut(s string, most int) string {
	s = strings.ToValidUTF8(s, "?")
	if len(s) <= most {
		return s
	}
	for !utf8.RuneStart(s[most]) {
		most--
	}
	return s[:most] + "…"
}
