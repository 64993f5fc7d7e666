package callerlimit

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// RedactConfig returns a pluginConfig as a config dump may show it. It hides the
// values that a condition compares with a header, and those of unknown fields. It
// keeps all names and types, so that "waypoint preflight" can find the mistakes.
func RedactConfig(config string) string {
	var tree any
	if json.Unmarshal([]byte(config), &tree) != nil {
		return redact.DumpPlaceholder
	}
	r := configRedactor{fields: configFields()}
	tree = r.redact(tree, false)
	if !r.changed {
		return config
	}
	text, err := json.Marshal(tree)
	if err != nil {
		return redact.DumpPlaceholder
	}
	return string(text)
}

// configFields returns the JSON names of the fields of a [Config] and of its parts.
func configFields() (names []string) {
	types := []reflect.Type{reflect.TypeFor[Config](), reflect.TypeFor[Limit](), reflect.TypeFor[WhenCondition]()}
	for _, t := range types {
		for _, field := range reflect.VisibleFields(t) {
			if name := field.Tag.Get("json"); name != "" {
				names = append(names, name)
			}
		}
	}
	return names
}

// A configRedactor hides values in a decoded pluginConfig.
type configRedactor struct {
	fields  []string
	changed bool
}

// redact returns value without its secrets. If isSecret is true, all of it is one.
func (r *configRedactor) redact(value any, isSecret bool) any {
	switch value := value.(type) {
	case map[string]any:
		key, _ := value["key"].(string)
		for name, member := range value {
			isCompared := name == "values" || name == "notValues"
			isHidden := !slices.Contains(r.fields, name) || (isCompared && mayCompareCredential(key))
			value[name] = r.redact(member, isSecret || isHidden)
		}
	case []any:
		for i, element := range value {
			value[i] = r.redact(element, isSecret)
		}
	case string:
		if isSecret {
			r.changed = true
			return redact.DumpPlaceholder
		}
	case float64:
		if isSecret {
			r.changed = true
			return 0
		}
	}
	return value
}

// mayCompareCredential reports whether the values of a condition with the given key
// can be credentials.
func mayCompareCredential(key string) bool {
	group, _, _ := strings.Cut(key, ".")
	isOfConnection := slices.Contains([]string{"source", "remote", "destination", "connection"}, group)
	return !isOfConnection && !strings.HasPrefix(key, "request.auth.")
}
