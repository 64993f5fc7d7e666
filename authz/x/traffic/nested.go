package traffic

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// jsonIn returns the JSON value that stands in a line: before it may be a time and labels, and after it the comma of an array.
func jsonIn(text string) (value any, ok bool) {
	if strings.HasPrefix(text, "[") && json.Unmarshal([]byte(text), &value) == nil {
		return value, true
	}
	at, end := objectBegins(text), strings.LastIndexByte(text, '}')
	if at < 0 || end < at {
		return nil, false
	}
	return value, json.Unmarshal([]byte(text[at:end+1]), &value) == nil
}

// objectBegins finds the first brace that a name in quotes follows; -1 if there is none. Loki's logcli writes labels before a line, as {app="waypoint"} or {}.
func objectBegins(text string) int {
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
func (r *Reader) value(v any, depth int, each func(*Entry)) (n int) {
	if depth > maxDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		if isCallsLine(v) {
			return r.callsLine(v, each)
		}
		if fields := ztunnelObject(v, 0); fields != nil {
			return r.connection(fields, each)
		}
		if raw := rawOf(v); raw != "" { // the fields that Splunk has made of it are beside its own, such as the host that it came from
			if n = r.entries(raw, depth+1, each); n > 0 {
				return n
			}
		}
		var e Entry
		ok, within := r.json.read(v, &e)
		if ok {
			return r.entry(&e, each)
		}
		if within != "" {
			if n = r.entries(within, depth+1, each); n > 0 {
				return n
			}
		}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch inner := v[key].(type) {
			case []any, map[string]any:
				n += r.lists(inner, depth+1, each)
			}
		}
		if n == 0 {
			n = r.under(v, depth+1, each)
		}
	case []any:
		n = r.lists(v, depth, each)
	}
	return n
}

// rawOf is the line of one of Splunk's results.
func rawOf(v map[string]any) string {
	if result, ok := v["result"].(map[string]any); ok {
		v = result
	}
	raw, _ := v["_raw"].(string)
	return raw
}

// under hands on a request that a collector has put under a name of its own, such as log_processed.
func (r *Reader) under(v map[string]any, depth int, each func(*Entry)) int {
	for _, key := range slices.Sorted(maps.Keys(v)) {
		inner, ok := v[key].(map[string]any)
		if !ok || depth > maxDepth {
			continue
		}
		var e Entry
		if ok, _ := r.json.read(inner, &e); ok && e.Has&(Method|Path) == Method|Path {
			return r.entry(&e, each)
		}
		if n := r.under(inner, depth+1, each); n > 0 {
			return n
		}
	}
	return 0
}

// lists hands on what stands in lists, however deep these are in objects. An object beside them is none of its own: it says what the answer is about.
func (r *Reader) lists(v any, depth int, each func(*Entry)) (n int) {
	if depth > maxDepth {
		return 0
	}
	switch v := v.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			switch v[key].(type) {
			case []any, map[string]any:
				n += r.lists(v[key], depth+1, each)
			}
		}
	case []any:
		if row := cells(v); row != nil {
			return r.value(row, depth+1, each)
		}
		var missed []any
		for _, one := range v {
			found := r.element(one, depth+1, each)
			if n += found; found == 0 {
				missed = append(missed, one)
			}
		}
		if n > 0 { // it is a list of lines, and not of tags or shards
			for _, one := range missed {
				r.missed(one)
			}
		}
	}
	return n
}

// element hands on what stands at one place of a list: a line, an object, or a row with a line in it, as Loki has it behind its time.
func (r *Reader) element(v any, depth int, each func(*Entry)) int {
	if line, ok := v.(string); ok {
		return r.entries(line, depth, each)
	}
	if row := textsOf(v); len(row) > 0 {
		return r.inColumn(row, depth, each)
	}
	return r.value(v, depth, each)
}

// textsOf are the texts of a list; none for anything else.
func textsOf(v any) []string {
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
func (r *Reader) missed(v any) {
	object, _ := v.(map[string]any)
	if lines, ok := object["values"].([]any); ok { // a stream of Loki's
		for _, one := range lines {
			r.missed(one)
		}
		return
	}
	line, isText := v.(string)
	if row := textsOf(v); len(row) > 0 {
		line, isText = row[byLength(row)[0]], true
	}
	if isText {
		r.noEntry(line)
		return
	}
	whole, _ := json.Marshal(v) //nolint:errcheck // it was JSON
	if _, line = r.json.read(object, new(Entry)); !strings.Contains(line, " ") || isOther(string(whole)) {
		line = string(whole)
	}
	r.noEntry(line)
}

// cells makes an object of a list of cells that each name their column, as `aws logs get-query-results` writes a row and OpenTelemetry the attributes of a record;
// nil for any other list.
func cells(list []any) map[string]any {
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
