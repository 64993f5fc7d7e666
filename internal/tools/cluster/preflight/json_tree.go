package preflight

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// An object is a decoded JSON object of a config_dump.
type object = map[string]any

func decodeTree(raw []byte) (tree any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // 64-bit integers must survive
	err = decoder.Decode(&tree)
	return tree, err
}

// walk calls visit for each object in v, parents first and in a fixed order.
// visit may change the object.
func walk(v any, visit func(object)) {
	switch v := v.(type) {
	case []any:
		for _, e := range v {
			walk(e, visit)
		}
	case object:
		visit(v)
		for _, key := range slices.Sorted(maps.Keys(v)) {
			walk(v[key], visit)
		}
	}
}

// values returns the values of all members with the given key in v.
func values(v any, key string) (found []any) {
	walk(v, func(o object) {
		if value, ok := o[key]; ok {
			found = append(found, value)
		}
	})
	return found
}

// has reports whether v contains a member with the given key.
func has(v any, key string) bool { return len(values(v, key)) > 0 }

// unpack returns the message name and the fields of the typed configuration o,
// such as "envoy.extensions.filters.http.lua.v3.Lua". It looks inside a
// TypedStruct. The name is empty if o is not a typed configuration.
func unpack(o object) (name string, fields object) {
	url, _ := o["@type"].(string)
	if strings.HasSuffix(url, ".TypedStruct") {
		url, _ = o["type_url"].(string)
		o, _ = o["value"].(object)
	}
	return url[strings.LastIndexByte(url, '/')+1:], o
}
