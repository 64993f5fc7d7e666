package traffic

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// jsonIn returns the JSON value that stands in a line: before it may be a time and labels, and after it the comma of an array.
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

// objectBegins finds the first brace that a name in quotes follows; -1 if there is none. Loki's logcli writes labels before a line, as {app="waypoint"} or {}.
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

// value hands on the entries of a JSON value. An object is an entry, or has a line in it, or lists of either, as the answers of log services do: events of
// `aws logs filter-log-events`, hits of Elasticsearch, results of Splunk, and Loki's values, in which each line stands behind its time.
func (r *Reader) readJSONValue(v any, depth int, each func(*Entry)) (n int) {
	if depth > maxNestingDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		if isCallsLine(v) {
			return r.readCallsLine(v, each)
		}
		if fields := findZtunnelObject(v, 0); fields != nil {
			return r.readZtunnelConnection(fields, each)
		}
		if raw := splunkRawLine(v); raw != "" { // the fields that Splunk has made of it are beside its own, such as the host that it came from
			if n = r.readEntries(raw, depth+1, each); n > 0 {
				return n
			}
		}
		var e Entry
		ok, within := r.jsonFields.parseObject(v, &e)
		if ok {
			return r.emitEntry(&e, each)
		}
		if within != "" {
			if n = r.readEntries(within, depth+1, each); n > 0 {
				return n
			}
		}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch inner := v[key].(type) {
			case []any, map[string]any:
				n += r.readNestedLists(inner, depth+1, each)
			}
		}
		if n == 0 {
			n = r.readNestedObject(v, depth+1, each)
		}
	case []any:
		n = r.readNestedLists(v, depth, each)
	}
	return n
}

// rawOf is the line of one of Splunk's results.
func splunkRawLine(v map[string]any) string {
	if result, ok := v["result"].(map[string]any); ok {
		v = result
	}
	raw, _ := v["_raw"].(string)
	return raw
}

// under hands on a request that a collector has put under a name of its own, such as log_processed.
func (r *Reader) readNestedObject(v map[string]any, depth int, each func(*Entry)) int {
	for _, key := range slices.Sorted(maps.Keys(v)) {
		inner, ok := v[key].(map[string]any)
		if !ok || depth > maxNestingDepth {
			continue
		}
		var e Entry
		if ok, _ := r.jsonFields.parseObject(inner, &e); ok && e.KnownFields&(Method|Path) == Method|Path {
			return r.emitEntry(&e, each)
		}
		if n := r.readNestedObject(inner, depth+1, each); n > 0 {
			return n
		}
	}
	return 0
}

// lists hands on what stands in lists, however deep these are in objects. An object beside them is none of its own: it says what the answer is about.
func (r *Reader) readNestedLists(v any, depth int, each func(*Entry)) (n int) {
	if depth > maxNestingDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch v[key].(type) {
			case []any, map[string]any:
				n += r.readNestedLists(v[key], depth+1, each)
			}
		}
	case []any:
		if row := cellsToObject(v); row != nil {
			return r.readJSONValue(row, depth+1, each)
		}
		var missed []any
		for _, one := range v {
			found := r.readListElement(one, depth+1, each)
			if n += found; found == 0 {
				missed = append(missed, one)
			}
		}
		if n > 0 { // it is a list of lines, and not of tags or shards
			for _, one := range missed {
				r.countUnparsedElement(one)
			}
		}
	}
	return n
}

// element hands on what stands at one place of a list: a line, an object, or a row with a line in it, as Loki has it behind its time.
func (r *Reader) readListElement(v any, depth int, each func(*Entry)) int {
	if line, ok := v.(string); ok {
		return r.readEntries(line, depth, each)
	}
	if row := stringElements(v); len(row) > 0 {
		return r.readLineFromColumns(row, depth, each)
	}
	return r.readJSONValue(v, depth, each)
}

// textsOf are the texts of a list; none for anything else.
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

// missed counts what stands among entries and is none.
func (r *Reader) countUnparsedElement(v any) {
	object, _ := v.(map[string]any)
	if lines, ok := object["values"].([]any); ok { // a stream of Loki's
		for _, one := range lines {
			r.countUnparsedElement(one)
		}
		return
	}
	line, isText := v.(string)
	if row := stringElements(v); len(row) > 0 {
		line, isText = row[indexesByLength(row)[0]], true
	}
	if isText {
		r.countNonEntry(line)
		return
	}
	whole, _ := json.Marshal(v) //nolint:errcheck // it was JSON
	if _, line = r.jsonFields.parseObject(object, new(Entry)); !strings.Contains(line, " ") ||
		isProxyLogLine(string(whole)) {
		line = string(whole)
	}
	r.countNonEntry(line)
}

// cells makes an object of a list of cells that each name their column, as `aws logs get-query-results` writes a row and OpenTelemetry the attributes of a record;
// nil for any other list.
func cellsToObject(list []any) map[string]any {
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
