package filtertest

import (
	"fmt"
	"reflect"
	"slices"
)

// FindUnclearedStructFields returns the names of a struct's fields that still
// hold data from a previous request. object is a pointer to the struct. Tests
// use it to verify that a pooled object leaks nothing to the next request,
// including through fields that are added later. An empty slice may keep its
// capacity if all its elements are zero. Fields named in ignored are not
// checked.
func FindUnclearedStructFields(object any, ignored ...string) (fields []string) {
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
