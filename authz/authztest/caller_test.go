package authztest_test

import (
	"reflect"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/authztest"
)

func TestWithCallerReplacesCaller(t *testing.T) {
	ctx := t.Context()
	for _, want := range []authz.Caller{
		{Identity: "spiffe://corp.example/ns/web/sa/front", Claims: map[string]any{"sub": "ann"}},
		{Identity: "spiffe://cluster.local/ns/web/sa/front"},
		{Claims: map[string]any{"groups": []any{"staff"}}},
		{},
	} {
		ctx = authztest.WithCaller(ctx, want)
		if got := authz.CallerFromContext(ctx); !reflect.DeepEqual(got, want) {
			t.Errorf("caller = %+v, want %+v", got, want)
		}
	}
}
