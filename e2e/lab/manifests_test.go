package lab

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestParseManifests(t *testing.T) {
	objects, err := parseManifests([]byte(`
# only a comment
---
apiVersion: v1
kind: Namespace
metadata: {name: a}
---
---
apiVersion: v1
kind: Service
metadata: {name: b, namespace: a}
`))
	testutil.NoError(t, err)
	if len(objects) != 2 {
		t.Fatalf("parseManifests() = %v, want two objects", objects)
	}
	if got := objects[0].GetName(); got != "a" {
		t.Errorf(`name of the first object = %q, want "a"`, got)
	}
	if got := objects[1].GetNamespace(); got != "a" {
		t.Errorf(`namespace of the second object = %q, want "a"`, got)
	}
	if _, err := parseManifests([]byte("kind: [")); err == nil {
		t.Error("parseManifests() with invalid YAML succeeded, want an error")
	}
}
