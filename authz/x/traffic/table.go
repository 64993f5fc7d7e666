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
type table struct {
	r       *Reader
	comma   rune
	columns []string // as the header names them; nil before it has come
}

// separators of columns, as programs write them in different countries.
var separators = []rune{',', ';', '\t'}

// table tells whether a file that begins like this is one; nil: it is not.
func (r *Reader) table(head []byte) *table {
	if end := bytes.LastIndexByte(head, '\n'); end > 0 && len(head) >= headSize/2 {
		head = head[:end+1]
	}
	plain := false // it has a line that is an entry as it stands
	for line := range bytes.SplitSeq(head[:min(len(head), 4096)], []byte("\n")) {
		plain = plain || r.probe().entries(string(line), 0, func(*Entry) {}) > 0
	}
	quiet := rune(0)
	for _, comma := range separators {
		t := &table{r: r.probe(), comma: comma}
		rows := t.rows(bytes.NewReader(head))
		for i := 0; !plain || i < 3 || t.columns != nil; i++ {
			row, err := rows.Read()
			if errors.Is(err, io.EOF) || err != nil && rows.InputOffset() >= int64(len(head)) { // the head ends where it ends
				if quiet == 0 && !plain && len(t.columns) > 1 && len(head) >= headSize/2 {
					quiet = comma
				}
			}
			if err != nil {
				break // lines of text have quotes where a table has none
			}
			if t.row(row, func(*Entry) {}) > 0 && (!plain || len(t.columns) > 0) {
				return &table{r: r, comma: comma}
			}
		}
	}
	if quiet != 0 { // a proxy that starts has much to say before its first request
		return &table{r: r, comma: quiet}
	}
	return nil
}

// probe is a reader that counts for nobody.
func (r *Reader) probe() *Reader {
	names := *r.json
	names.used = map[string]string{}
	return &Reader{formats: r.formats, json: &names, called: map[netip.Addr]string{}}
}

func (t *table) rows(from io.Reader) *csv.Reader {
	rows := csv.NewReader(from)
	rows.Comma, rows.FieldsPerRecord, rows.ReuseRecord = t.comma, -1, true
	rows.TrimLeadingSpace = t.comma != '\t' // as people type a table; an empty column between tabs is one
	return rows
}

func (t *table) read(name string, from *bufio.Reader, each func(*Entry)) error {
	bounded := &boundedReader{from: from}
	rows := t.rows(bounded)
	for {
		bounded.left = maxLine + 2*headSize
		row, err := rows.Read()
		if errors.Is(err, io.EOF) {
			t.r.named()
			return nil
		}
		line, _ := 0, 0
		if len(row) > 0 {
			line, _ = rows.FieldPos(0)
		}
		t.r.file, t.r.number = name, line
		var wrong *csv.ParseError
		if errors.As(err, &wrong) {
			t.r.number = wrong.StartLine
			t.r.unread(fmt.Sprintf("invalid CSV row: %v", wrong.Err))
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: after line %d: %w", name, line, err)
		}
		before := t.columns != nil
		switch whole := strings.Join(row, string(t.comma)); {
		case t.row(row, each) > 0:
		case !before && !requestLine.MatchString(whole), isOther(strings.Join(row, "")), isOther(row[byLength(row)[0]]), slices.Equal(row, t.columns): // a title, and the header
			t.r.other()
		default:
			t.r.unread(whole)
		}
	}
}

// inColumn hands on the line that stands in one of the columns of a row.
func (r *Reader) inColumn(row []string, depth int, each func(*Entry)) int {
	for _, i := range byLength(row) {
		if strings.ContainsAny(row[i], " {/") {
			if n := r.entries(row[i], depth, each); n > 0 {
				return n
			}
		}
	}
	return 0
}

// row hands on the entry of a row: a line in one of its columns, or what the columns say together.
func (t *table) row(row []string, each func(*Entry)) int {
	for i, cell := range row {
		row[i] = strings.TrimSpace(cell)
		if text := ""; strings.HasPrefix(cell, `"`) && json.Unmarshal([]byte(cell), &text) == nil { // Datadog writes its texts as JSON does
			row[i] = text
		}
	}
	if n := t.r.inColumn(row, 0, each); n > 0 {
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
			put(object, steps(t.columns[i]), value)
		}
	}
	return t.r.value(object, 0, each)
}

// isHeader knows a row by its names: a header has those of a request, or a name for the column with the line.
func (t *table) isHeader(row []string) bool {
	return slices.ContainsFunc(row, func(name string) bool {
		plain := plainName(name)
		if _, known := t.r.json.known[plain]; known || slices.Contains(inner, plain) {
			return true
		}
		all := steps(name)
		_, known := t.r.json.known[plainName(all[len(all)-1])]
		return known && !strings.Contains(name, " ") || strings.HasSuffix(plain, "srcaddr")
	})
}

// steps takes the name of a column apart. Kibana has a field once more as a keyword, and Google quotes names that have dots.
func steps(column string) []string {
	return strings.Split(strings.TrimSuffix(strings.ReplaceAll(column, `"`, ""), ".keyword"), ".")
}

// put sets a value where a name with dots leads.
func put(object map[string]any, path []string, value string) {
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
func byLength(row []string) []int {
	out := make([]int, len(row))
	for i := range out {
		out[i] = i
	}
	slices.SortStableFunc(out, func(a, b int) int { return len(row[b]) - len(row[a]) })
	return out
}

// boundedReader ends a row that does not: a quote that nobody closes would take the rest of the file into memory.
type boundedReader struct {
	from io.Reader
	left int
}

func (b *boundedReader) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("a row exceeds %d KiB; check for an unclosed quote", maxLine>>10)
	}
	n, err := b.from.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}
