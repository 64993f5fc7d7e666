package exchange

import (
	"reflect"
	"slices"
	"testing"
)

// fieldsKeptInPooledExchange lists the fields of an exchange that may be
// non-zero while it is in the pool.
var fieldsKeptInPooledExchange = []string{
	// These are the same for all requests.
	".onReset", ".x.Callbacks", ".fwd.body.e", ".x.Request", ".x.Record", ".fwd.deadlines.generation",
	// Each request sets these before it reads them.
	".readBuffer", ".fwd.deadlines.start", ".fwd.deadlines.moved",
	".responseFilters.none", ".fwd.body.bodyFilterChain.none",
}

// checkExchangeCleared fails the test if e still holds data of its last
// request, because the next request may belong to another client. It uses
// reflection, so new fields are checked automatically.
func checkExchangeCleared(t *testing.T, e *exchange) {
	t.Helper()
	var visit func(path string, v reflect.Value)
	visit = func(path string, v reflect.Value) {
		switch {
		case slices.Contains(fieldsKeptInPooledExchange, path):
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				visit(path+"."+v.Type().Field(i).Name, v.Field(i))
			}
		case v.Kind() == reflect.Slice && v.Len() == 0: // spare capacity is allowed
		case (path == ".recheck" || path == ".responseFilters") && !v.IsNil():
			visit(path, v.Elem())
		case !v.IsZero():
			t.Errorf("exchange%s is set after the request ended, want it cleared", path)
		}
	}
	visit("", reflect.ValueOf(e).Elem())
}
