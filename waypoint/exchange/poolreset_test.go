package exchange

import (
	"reflect"
	"slices"
	"testing"
)

// mayStay are the fields of an exchange that may have something in them when it waits for its next request.
var retainedFields = []string{
	// The same for all requests.
	".onReset", ".x.Callbacks", ".attempt.body.e", ".x.Request", ".x.Record", ".attempt.deadlines.generation",
	// Each request sets these before it looks at them.
	".noBody", ".head", ".grpc", ".answerEnds", ".loadNoted", ".small", ".attempt.body.none",
	".attempt.deadlines.start", ".attempt.deadlines.moved",
	".x.Claimed", ".x.IgnorePathParameters", ".answer.none", ".attempt.body.bodyFilterChain.none",
}

// wantClean wants nothing of a request to be left in its memory, which will be another client's. A new field is looked at without being named here.
func checkExchangeCleared(t *testing.T, e *exchange) {
	t.Helper()
	var visit func(path string, v reflect.Value)
	visit = func(path string, v reflect.Value) {
		switch {
		case slices.Contains(retainedFields, path):
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				visit(path+"."+v.Type().Field(i).Name, v.Field(i))
			}
		case v.Kind() == reflect.Slice && v.Len() == 0: // room for the next one
		case (path == ".recheckState" || path == ".answer") && !v.IsNil():
			visit(path, v.Elem())
		case !v.IsZero():
			t.Errorf("exchange%s is left of a request that is over", path)
		}
	}
	visit("", reflect.ValueOf(e).Elem())
}
