package traffic

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
)

// table is a log as spreadsheets have it, and as CloudWatch, Grafana, Kibana, Datadog and Google's Logs Explorer export it: columns that people have named, in
// one of which the line stands, or with a column for each field. Quotes in a line are doubled.
type csvParser struct {
	reader    *Reader
	separator rune
	columns   []string // as the header names them; nil before it has come
}

// separators of columns, as programs write them in different countries.
var csvSeparators = []rune{',', ';', '\t'}

// table tells whether a file that begins like this is one; nil: it is not.
func (r *Reader) detectCSV(start []byte) *csvParser {
	if end := bytes.LastIndexByte(start, '\n'); end > 0 && len(start) >= sniffSize/2 {
		start = start[:end+1]
	}
	plain := false // it has a line that is an entry as it stands
	for line := range bytes.SplitSeq(start[:min(len(start), 4096)], []byte("\n")) {
		plain = plain || r.scratchCopy().readEntries(string(line), 0, func(*Entry) {}) > 0
	}
	quiet := rune(0)
	for _, comma := range csvSeparators {
		t := &csvParser{reader: r.scratchCopy(), separator: comma}
		rows := t.newRowReader(bytes.NewReader(start))
		for i := 0; !plain || i < 3 || t.columns != nil; i++ {
			row, err := rows.Read()
			if errors.Is(err, io.EOF) || err != nil && rows.InputOffset() >= int64(len(start)) { // the head ends where it ends
				if quiet == 0 && !plain && len(t.columns) > 1 && len(start) >= sniffSize/2 {
					quiet = comma
				}
			}
			if err != nil {
				break // lines of text have quotes where a table has none
			}
			if t.readRow(row, func(*Entry) {}) > 0 && (!plain || len(t.columns) > 0) {
				return &csvParser{reader: r, separator: comma}
			}
		}
	}
	if quiet != 0 { // a proxy that starts has much to say before its first request
		return &csvParser{reader: r, separator: quiet}
	}
	return nil
}

// probe is a reader that counts for nobody.
func (r *Reader) scratchCopy() *Reader {
	names := *r.jsonFields
	names.usedNames = map[string]string{}
	return &Reader{formats: r.formats, jsonFields: &names, servicesByIP: map[netip.Addr]string{}}
}

func (t *csvParser) newRowReader(from io.Reader) *csv.Reader {
	rows := csv.NewReader(from)
	rows.Comma, rows.FieldsPerRecord, rows.ReuseRecord = t.separator, -1, true
	rows.TrimLeadingSpace = t.separator != '\t' // as people type a table; an empty column between tabs is one
	return rows
}

func (t *csvParser) read(name string, from *bufio.Reader, each func(*Entry)) error {
	bounded := &rowLimitReader{src: from}
	rows := t.newRowReader(bounded)
	for {
		bounded.remaining = maxLineBytes + 2*sniffSize
		row, err := rows.Read()
		if errors.Is(err, io.EOF) {
			t.reader.recordJSONFieldNames()
			return nil
		}
		line, _ := 0, 0
		if len(row) > 0 {
			line, _ = rows.FieldPos(0)
		}
		t.reader.file, t.reader.lineNumber = name, line
		var wrong *csv.ParseError
		if errors.As(err, &wrong) {
			t.reader.lineNumber = wrong.StartLine
			t.reader.countUnparsedLine(fmt.Sprintf("invalid CSV row: %v", wrong.Err))
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: after line %d: %w", name, line, err)
		}
		before := t.columns != nil
		switch whole := strings.Join(row, string(t.separator)); {
		case t.readRow(row, each) > 0:
		case !before && !requestLinePattern.MatchString(whole), isProxyLogLine(strings.Join(row, "")),
			isProxyLogLine(row[indexesByLength(row)[0]]), slices.Equal(row, t.columns): // a title, and the header
			t.reader.countProxyLogLine()
		default:
			t.reader.countUnparsedLine(whole)
		}
	}
}

// inColumn hands on the line that stands in one of the columns of a row.
func (r *Reader) readLineFromColumns(row []string, depth int, each func(*Entry)) int {
	for _, i := range indexesByLength(row) {
		if strings.ContainsAny(row[i], " {/") {
			if n := r.readEntries(row[i], depth, each); n > 0 {
				return n
			}
		}
	}
	return 0
}

// row hands on the entry of a row: a line in one of its columns, or what the columns say together.
func (t *csvParser) readRow(row []string, each func(*Entry)) int {
	for i, cell := range row {
		row[i] = strings.TrimSpace(cell)
		if text := ""; strings.HasPrefix(cell, `"`) && json.Unmarshal([]byte(cell), &text) == nil { // Datadog writes its texts as JSON does
			row[i] = text
		}
	}
	if n := t.reader.readLineFromColumns(row, 0, each); n > 0 {
		return n
	}
	if t.columns == nil {
		if t.isHeader(row) {
			t.columns = slices.Clone(row)
		}
		return 0
	}
	object := map[string]any{}
	for i, value := range row {
		if i < len(t.columns) {
			setNested(object, splitColumnName(t.columns[i]), value)
		}
	}
	return t.reader.readJSONValue(object, 0, each)
}

// isHeader knows a row by its names: a header has those of a request, or a name for the column with the line.
func (t *csvParser) isHeader(row []string) bool {
	return slices.ContainsFunc(row, func(name string) bool {
		plain := normalizeKey(name)
		if _, known := t.reader.jsonFields.fieldsByName[plain]; known || slices.Contains(embeddedLineKeys, plain) {
			return true
		}
		all := splitColumnName(name)
		_, known := t.reader.jsonFields.fieldsByName[normalizeKey(all[len(all)-1])]
		return known && !strings.Contains(name, " ") || strings.HasSuffix(plain, "srcaddr")
	})
}

// steps takes the name of a column apart. Kibana has a field once more as a keyword, and Google quotes names that have dots.
func splitColumnName(column string) []string {
	return strings.Split(strings.TrimSuffix(strings.ReplaceAll(column, `"`, ""), ".keyword"), ".")
}

// put sets a value where a name with dots leads.
func setNested(object map[string]any, path []string, value string) {
	for len(path) > 1 {
		next, ok := object[path[0]].(map[string]any)
		if !ok {
			next = map[string]any{}
			object[path[0]] = next
		}
		object, path = next, path[1:]
	}
	object[path[0]] = value
}

// byLength are the indexes of a row, the longest text first.
func indexesByLength(row []string) []int {
	out := make([]int, len(row))
	for i := range out {
		out[i] = i
	}
	slices.SortStableFunc(out, func(a, b int) int { return len(row[b]) - len(row[a]) })
	return out
}

// boundedReader ends a row that does not: a quote that nobody closes would take the rest of the file into memory.
type rowLimitReader struct {
	src       io.Reader
	remaining int
}

func (b *rowLimitReader) Read(p []byte) (int, error) {
	if b.remaining <= 0 {
		return 0, fmt.Errorf("a row exceeds %d KiB; check for an unclosed quote", maxLineBytes>>10)
	}
	n, err := b.src.Read(p[:min(len(p), b.remaining)])
	b.remaining -= n
	return n, err
}
