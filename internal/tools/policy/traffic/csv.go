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

// A csvParser reads a log in CSV format, as exported by spreadsheets,
// CloudWatch, Grafana, Kibana, Datadog and Google's Logs Explorer. The columns
// have user-defined names. Either one column holds the whole log line, with its
// quotes doubled, or each field has a separate column.
type csvParser struct {
	logReader   *LogReader
	separator   rune
	columnNames []string // from the header row; nil until seen
}

// csvSeparators lists the column separators that programs use in different
// locales.
var csvSeparators = []rune{',', ';', '\t'}

// detectCSV returns a parser if a log file is CSV, and nil otherwise. start
// holds the first bytes of the file.
func (r *LogReader) detectCSV(start []byte) *csvParser {
	if end := bytes.LastIndexByte(start, '\n'); end > 0 && len(start) >= formatDetectionBytes/2 {
		start = start[:end+1]
	}
	plain := false // some line parses as an entry by itself
	for line := range bytes.SplitSeq(start[:min(len(start), 4096)], []byte("\n")) {
		plain = plain || r.cloneWithSeparateStats().readEntries(string(line), 0, func(*LogEntry) {}) > 0
	}
	quiet := rune(0)
	for _, comma := range csvSeparators {
		p := &csvParser{logReader: r.cloneWithSeparateStats(), separator: comma}
		rows := p.newRowReader(bytes.NewReader(start))
		for i := 0; !plain || i < 3 || p.columnNames != nil; i++ {
			row, err := rows.Read()
			// The sniffed bytes may end in the middle of a row.
			if errors.Is(err, io.EOF) || (err != nil && rows.InputOffset() >= int64(len(start))) {
				if quiet == 0 && !plain && len(p.columnNames) > 1 && len(start) >= formatDetectionBytes/2 {
					quiet = comma
				}
			}
			if err != nil {
				break // plain log lines have invalid CSV quoting
			}
			if p.readRow(row, func(*LogEntry) {}) > 0 && (!plain || len(p.columnNames) > 0) {
				return &csvParser{logReader: r, separator: comma}
			}
		}
	}
	// A starting proxy can log a lot before its first request.
	if quiet != 0 {
		return &csvParser{logReader: r, separator: quiet}
	}
	return nil
}

// cloneWithSeparateStats returns a LogReader with the same settings for trial
// parsing. Using it does not affect r's statistics.
func (r *LogReader) cloneWithSeparateStats() *LogReader {
	names := *r.jsonFieldMapper
	names.displayNames = map[string]string{}
	return &LogReader{textLogFormats: r.textLogFormats, jsonFieldMapper: &names, servicesByIP: map[netip.Addr]string{}}
}

func (p *csvParser) newRowReader(from io.Reader) *csv.Reader {
	rows := csv.NewReader(from)
	rows.Comma = p.separator
	rows.FieldsPerRecord = -1
	rows.ReuseRecord = true
	// Typed tables have spaces after separators. With tabs, trimming would drop
	// empty columns.
	rows.TrimLeadingSpace = p.separator != '\t'
	return rows
}

func (p *csvParser) read(name string, from *bufio.Reader, onEntry func(*LogEntry)) error {
	bounded := &limitReader{src: from, err: fmt.Errorf("a row exceeds %d KiB; check for an unclosed quote", maxLineBytes>>10)}
	rows := p.newRowReader(bounded)
	for {
		bounded.remainingBytes = maxLineBytes + 2*formatDetectionBytes
		row, err := rows.Read()
		if errors.Is(err, io.EOF) {
			p.logReader.recordJSONFieldNames()
			return nil
		}
		if errors.Is(err, io.ErrUnexpectedEOF) {
			p.logReader.Stats.TruncatedFiles = append(p.logReader.Stats.TruncatedFiles, name)
			return nil
		}
		line, _ := 0, 0
		if len(row) > 0 {
			line, _ = rows.FieldPos(0)
		}
		p.logReader.currentFileName = name
		p.logReader.lineNumber = line
		if wrong, ok := errors.AsType[*csv.ParseError](err); ok {
			p.logReader.lineNumber = wrong.StartLine
			p.logReader.countUnparsedLine(fmt.Sprintf("invalid CSV row: %v", wrong.Err))
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: after line %d: %w", name, line, err)
		}
		before := p.columnNames != nil
		whole := strings.Join(row, string(p.separator))
		if p.readRow(row, onEntry) > 0 {
			continue
		}
		if slices.Equal(row, p.columnNames) {
			continue // A header row is not a line of the log.
		}
		if (!before && !httpRequestLinePattern.MatchString(whole)) || isProxyLogLine(strings.Join(row, "")) ||
			isProxyLogLine(row[sortColumns(row)[0]]) {
			p.logReader.countProxyLogLine()
		} else {
			p.logReader.countUnparsedLine(whole)
		}
	}
}

// readCSVLine handles a CSV row that has a complete access log line in one of
// its cells. It tries to parse the cells, longest first, and stops at the first
// one that succeeds. It calls onEntry for each request logged in that cell and
// returns their number.
func (r *LogReader) readCSVLine(row []string, depth int, onEntry func(*LogEntry)) int {
	for _, i := range sortColumns(row) {
		if strings.ContainsAny(row[i], " {/") {
			if n := r.readEntries(row[i], depth, onEntry); n > 0 {
				return n
			}
		}
	}
	return 0
}

// readRow calls onEntry for the log entry in a CSV row. The entry is either a
// whole log line in one column or is spread over the columns. It returns the
// number of entries.
func (p *csvParser) readRow(row []string, onEntry func(*LogEntry)) int {
	for i, cell := range row {
		row[i] = strings.TrimSpace(cell)
		// Datadog writes strings as JSON.
		if text := ""; strings.HasPrefix(cell, `"`) && json.Unmarshal([]byte(cell), &text) == nil {
			row[i] = text
		}
	}
	if n := p.logReader.readCSVLine(row, 0, onEntry); n > 0 {
		return n
	}
	if p.columnNames == nil {
		if p.isHeader(row) {
			p.columnNames = slices.Clone(row)
		}
		return 0
	}
	object := map[string]any{}
	for i, value := range row {
		if i < len(p.columnNames) {
			setAtPath(object, splitColumnName(p.columnNames[i]), value)
		}
	}
	return p.logReader.readJSONValue(object, 0, onEntry)
}

// isHeader reports whether row is a header row, that is, whether it names a
// request field or a column that holds the log line.
func (p *csvParser) isHeader(row []string) bool {
	return slices.ContainsFunc(row, func(name string) bool {
		plain := normalizeKey(name)
		if _, known := p.logReader.jsonFieldMapper.fieldsByName[plain]; known ||
			slices.Contains(embeddedLogLineKeys, plain) {
			return true
		}
		all := splitColumnName(name)
		_, known := p.logReader.jsonFieldMapper.fieldsByName[normalizeKey(all[len(all)-1])]
		return (known && !strings.Contains(name, " ")) || strings.HasSuffix(plain, "srcaddr")
	})
}

// splitColumnName splits a column name at its dots. It removes Kibana's
// ".keyword" suffix and the quotes that Google puts around names with dots.
func splitColumnName(column string) []string {
	return strings.Split(strings.TrimSuffix(strings.ReplaceAll(column, `"`, ""), ".keyword"), ".")
}

// setAtPath stores value in object under the nested keys in path.
func setAtPath(object map[string]any, path []string, value string) {
	for len(path) > 1 {
		next, ok := object[path[0]].(map[string]any)
		if !ok {
			next = map[string]any{}
			object[path[0]] = next
		}
		object = next
		path = path[1:]
	}
	object[path[0]] = value
}

// sortColumns returns the indexes of row, ordered from the longest string to
// the shortest.
func sortColumns(row []string) []int {
	out := make([]int, len(row))
	for i := range out {
		out[i] = i
	}
	slices.SortStableFunc(out, func(a, b int) int { return len(row[b]) - len(row[a]) })
	return out
}
