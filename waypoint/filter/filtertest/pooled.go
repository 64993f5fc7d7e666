package filtertest

import (
	"fmt"
	"reflect"
	"slices"
)

// Left names the fields of an object, by a pointer to it, that still have something of the request that it was used for. Whoever puts objects into a pool tests with it
// that the next request finds none of that, also in fields that are added later. A slice may keep its memory, if that is cleared. kept are fields that stay on
// purpose.
func DirtyFields(object any, ignored ...string) (fields []string) {
	v := reflect.ValueOf(object).Elem()
	for i := range v.NumField() {
		name := v.Type().Field(i).Name
		if f := v.Field(i); !isCleared(f) && !slices.Contains(ignored, name) {
			fields = append(fields, fmt.Sprintf("%s: %v", name, f))
		}
	}
	return fields
}

func isCleared(v reflect.Value) bool {
	if v.Kind() != reflect.Slice {
		return v.IsZero()
	}
	if v.Len() > 0 {
		return false
	}
	all := v.Slice(0, v.Cap())
	for i := range all.Len() {
		if !all.Index(i).IsZero() {
			return false
		}
	}
	return true
}
