package traffic

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// extractJSON returns the JSON value contained in a line. The value may be
// preceded by a timestamp and labels, and followed by the comma of an enclosing
// array.
func extractJSON(text string) (value any, ok bool) {
	if strings.HasPrefix(text, "[") && json.Unmarshal([]byte(text), &value) == nil {
		return value, true
	}
	at, end := findObjectStart(text), strings.LastIndexByte(text, '}')
	if at < 0 || end < at {
		return nil, false
	}
	return value, json.Unmarshal([]byte(text[at:end+1]), &value) == nil
}

// findObjectStart returns the index of the first opening brace that is followed
// by a quoted key, or -1 if there is none. This skips the labels that Loki's
// logcli prints before a line, such as {app="waypoint"} or {}.
func findObjectStart(text string) int {
	for rest := text; ; {
		var found bool
		if _, rest, found = strings.Cut(rest, "{"); !found {
			return -1
		}
		if strings.HasPrefix(strings.TrimLeft(rest, " \t\r\n"), `"`) {
			return len(text) - len(rest) - 1
		}
	}
}

// readJSONValue finds the access log entries in the decoded JSON value v, calls
// onEntry for each, and returns their number.
//
// An object may be an entry itself, wrap a text log line, or contain lists of
// either kind. Such lists occur in the output of log services: `aws logs
// filter-log-events`, Elasticsearch, Splunk and Loki. In Loki's lists, each
// line is preceded by its timestamp.
func (r *LogReader) readJSONValue(v any, depth int, onEntry func(*LogEntry)) (n int) {
	if depth > maxNestingDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		if isOutputOfObserveCommand(v) {
			return r.parseLineFromObserveCommand(v, onEntry)
		}
		if fields := findZtunnelEntry(v, 0); fields != nil {
			return r.readZtunnelConnection(fields, onEntry)
		}
		// Prefer the raw line, because Splunk mixes the extracted fields with
		// its own, such as the source host.
		if raw := splunkRawLine(v); raw != "" {
			if n = r.readEntries(raw, depth+1, onEntry); n > 0 {
				return n
			}
		}
		var e LogEntry
		ok, within := r.jsonFieldMapper.parseObject(v, &e)
		if ok {
			return r.emitEntry(&e, onEntry)
		}
		if within != "" {
			if n = r.readEntries(within, depth+1, onEntry); n > 0 {
				return n
			}
		}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch inner := v[key].(type) {
			case []any, map[string]any:
				n += r.readNestedLists(inner, depth+1, onEntry)
			}
		}
		if n == 0 {
			n = r.readNestedObject(v, depth+1, onEntry)
		}
	case []any:
		n = r.readNestedLists(v, depth, onEntry)
	}
	return n
}

// splunkRawLine returns the original log line of a Splunk result, or "" if v is
// not such a result.
func splunkRawLine(v map[string]any) string {
	if result, ok := v["result"].(map[string]any); ok {
		v = result
	}
	raw, _ := v["_raw"].(string)
	return raw
}

// readNestedObject looks for a log entry that a collector has stored under a
// custom key of v, such as log_processed, and passes the entry to onEntry.
func (r *LogReader) readNestedObject(v map[string]any, depth int, onEntry func(*LogEntry)) int {
	for _, key := range slices.Sorted(maps.Keys(v)) {
		inner, ok := v[key].(map[string]any)
		if !ok || depth > maxNestingDepth {
			continue
		}
		var e LogEntry
		if ok, _ := r.jsonFieldMapper.parseObject(inner, &e); ok && e.Logged&(Method|Path) == Method|Path {
			return r.emitEntry(&e, onEntry)
		}
		if n := r.readNestedObject(inner, depth+1, onEntry); n > 0 {
			return n
		}
	}
	return 0
}

// readNestedLists searches the JSON value v for arrays at any depth, and calls
// onEntry for the access log entries in them. It returns the number of entries.
// Objects that are not inside an array are never treated as entries, because
// they hold metadata of the log service's response.
func (r *LogReader) readNestedLists(v any, depth int, onEntry func(*LogEntry)) (n int) {
	if depth > maxNestingDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch v[key].(type) {
			case []any, map[string]any:
				n += r.readNestedLists(v[key], depth+1, onEntry)
			}
		}
	case []any:
		if row := nameValueListToObject(v); row != nil {
			return r.readJSONValue(row, depth+1, onEntry)
		}
		var missed []any
		for _, one := range v {
			found := r.readListElement(one, depth+1, onEntry)
			n += found
			if found == 0 {
				missed = append(missed, one)
			}
		}
		if n > 0 { // a list of lines, not of tags or shards
			for _, one := range missed {
				r.countUnparsedElement(one)
			}
		}
	}
	return n
}

// readListElement calls onEntry for the log entries in one list element. The
// element can be a line, an object, or a row that contains a line, such as
// Loki's pair of timestamp and line.
func (r *LogReader) readListElement(v any, depth int, onEntry func(*LogEntry)) int {
	if line, ok := v.(string); ok {
		return r.readEntries(line, depth, onEntry)
	}
	if row := stringElements(v); len(row) > 0 {
		return r.readCSVLine(row, depth, onEntry)
	}
	return r.readJSONValue(v, depth, onEntry)
}

// stringElements returns the strings in the list v, or nil if v is not a list.
func stringElements(v any) []string {
	list, _ := v.([]any)
	var out []string
	for _, one := range list {
		if text, ok := one.(string); ok {
			out = append(out, text)
		}
	}
	return out
}

// countUnparsedElement records in r.Stats that v, an element of a JSON list of
// access log entries, could not be parsed as an entry.
func (r *LogReader) countUnparsedElement(v any) {
	object, _ := v.(map[string]any)
	if lines, ok := object["values"].([]any); ok { // a Loki stream
		for _, one := range lines {
			r.countUnparsedElement(one)
		}
		return
	}
	line, isText := v.(string)
	if row := stringElements(v); len(row) > 0 {
		line = row[sortColumns(row)[0]]
		isText = true
	}
	if isText {
		r.countSkippedLine(line)
		return
	}
	whole, _ := json.Marshal(v) //nolint:errcheck // v was decoded from JSON
	_, line = r.jsonFieldMapper.parseObject(object, new(LogEntry))
	if !strings.Contains(line, " ") || isProxyLogLine(string(whole)) {
		line = string(whole)
	}
	r.countSkippedLine(line)
}

// nameValueListToObject converts a list of name and value cells to an object.
// `aws logs get-query-results` writes rows in this form, and OpenTelemetry uses
// it for the attributes of a record. The result is nil for any other list.
func nameValueListToObject(list []any) map[string]any {
	out := map[string]any{}
	for _, one := range list {
		cell, ok := one.(map[string]any)
		name, named := cell["field"].(string)
		if !named {
			name, named = cell["key"].(string)
		}
		value, has := cell["value"]
		if !ok || !named || !has || len(cell) > 2 {
			return nil
		}
		if typed, ok := value.(map[string]any); ok && len(typed) == 1 { // {"stringValue": "GET"}
			value = slices.Collect(maps.Values(typed))[0]
		}
		out[name] = value
	}
	if len(out) == 0 {
		return nil
	}
	return out
}
