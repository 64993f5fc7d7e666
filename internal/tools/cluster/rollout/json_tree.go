package rollout

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
)

// This file reads and edits decoded JSON.

type jsonObject = map[string]any

func encodeJSON(v any) string {
	text, _ := json.Marshal(v) // decoded JSON encodes
	return string(text)
}

// lookupPath returns the value at path in v, or nil if there is none.
func lookupPath(v any, path ...string) any {
	for _, field := range path {
		m, _ := v.(jsonObject)
		v = m[field]
	}
	return v
}

// valueAt is like [lookupPath], but returns the zero value unless the value is a T.
func valueAt[T any](v any, path []string) T {
	value, _ := lookupPath(v, path...).(T)
	return value
}

func stringAt(v any, path ...string) string     { return valueAt[string](v, path) }
func listAt(v any, path ...string) []any        { return valueAt[[]any](v, path) }
func objectAt(v any, path ...string) jsonObject { return valueAt[jsonObject](v, path) }

// stringsAt returns the map of strings at path in v.
func stringsAt(v any, path ...string) map[string]string {
	out := map[string]string{}
	for name, value := range objectAt(v, path...) {
		out[name] = stringAt(value)
	}
	return out
}

func nestJSONUnderPath(path []string, value jsonObject) jsonObject {
	for _, field := range slices.Backward(path) {
		value = jsonObject{field: value}
	}
	return value
}

// mergePatch returns the result of applying a JSON merge patch (RFC 7396) to an
// object. It does not modify the original object.
func mergePatch(to, patch jsonObject) jsonObject {
	out := jsonObject{}
	maps.Copy(out, to)
	for name, value := range patch {
		inner, isObject := value.(jsonObject)
		switch {
		case value == nil:
			delete(out, name)
		case isObject:
			out[name] = mergePatch(objectAt(out, name), inner)
		default:
			out[name] = value
		}
	}
	return out
}

// removeIfSet makes patch remove the label or annotation key, if current has it.
func removeIfSet(patch jsonObject, current map[string]string, key string) {
	if _, set := current[key]; set {
		patch[key] = nil
	}
}

// diffObjects returns the JSON merge patch that turns before into after.
func diffObjects(before, after jsonObject) jsonObject {
	patch := jsonObject{}
	for name := range before {
		if _, kept := after[name]; !kept {
			patch[name] = nil
		}
	}
	for name, value := range after {
		if fields, isObject := value.(jsonObject); isObject {
			if inner := diffObjects(objectAt(before, name), fields); len(inner) > 0 {
				patch[name] = inner
			}
		} else if !reflect.DeepEqual(before[name], value) {
			patch[name] = value
		}
	}
	return patch
}
