package rollout

import (
	"encoding/json"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An edit is a merge patch, in YAML, for the object with the given KIND/NAME.
type edit struct{ object, patch string }

// The objects of twoWaypoints.
const (
	shopNamespace = "Namespace/shop"
	cartService   = "Service/cart"
	cartPod       = "Pod/cart-0"
	firstGateway  = "Gateway/waypoint"
	secondGateway = "Gateway/second"
)

// withLabels returns an edit that sets labels, written as "a: b, c: d". The value null
// removes a label.
func withLabels(object, labels string) edit {
	return edit{object, "metadata: {labels: {" + labels + "}}"}
}

func withAnnotations(object, annotations string) edit {
	return edit{object, "metadata: {annotations: {" + annotations + "}}"}
}

func withSpec(object, fields string) edit { return edit{object, "spec: {" + fields + "}"} }

func withWaypoint(object, name string) edit {
	return withLabels(object, "istio.io/use-waypoint: "+name)
}

func withCanary(object, name, weight string) edit {
	return edit{object, "metadata: {labels: {istio.io/use-waypoint-canary: " + name + "}, " +
		"annotations: {istio.io/use-waypoint-canary-weight: '" + weight + "'}}"}
}

// halfCanary sends half of cart's traffic to the second waypoint.
var halfCanary = withCanary(cartService, "second", "50")

// applyEdits returns the objects in text, which has one on each line, after the edits.
func applyEdits(t *testing.T, text string, edits []edit) (objects []string) {
	t.Helper()
	applied := 0
	for line := range strings.Lines(text) {
		var o jsonObject
		testutil.NoError(t, json.Unmarshal([]byte(line), &o))
		name := stringAt(o, "kind") + "/" + stringAt(o, "metadata", "name")
		for _, e := range edits {
			if e.object == name {
				var patch jsonObject
				testutil.NoError(t, yaml.Unmarshal([]byte(e.patch), &patch))
				o = mergePatch(o, patch)
				applied++
			}
		}
		objects = append(objects, encodeJSON(o))
	}
	if applied != len(edits) {
		t.Fatalf("one of the edits %q names no object", edits)
	}
	return objects
}
