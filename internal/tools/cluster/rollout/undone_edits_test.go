package rollout

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestFindUndone(t *testing.T) {
	label := func(value any) jsonObject {
		return jsonObject{"metadata": jsonObject{"labels": jsonObject{"a": value}}}
	}
	targets := func(names ...string) jsonObject {
		var refs []targetRef
		for _, name := range names {
			refs = append(refs, gatewayTarget(name))
		}
		return jsonObject{"spec": jsonObject{"targetRefs": refs}}
	}
	type patches = []jsonObject
	for _, c := range []struct {
		name           string
		original, live jsonObject
		patches        patches
		want           string
	}{
		{"kept", label("old"), label("new"), patches{label("new")}, ""},
		{"restored", label("old"), label("old"), patches{label("new")}, `metadata.labels.a is now "old"`},
		{"removed", label("old"), nil, patches{label("new")}, "metadata.labels.a is gone"},
		{"a third value", label("10"), label("0"), patches{label("50")}, `metadata.labels.a is now "0"`},
		{"set and removed", nil, nil, patches{label("new"), label(nil)}, ""},
		{"added again", label("old"), label("old"), patches{label(nil)}, `metadata.labels.a is now "old"`},
		{"list kept", targets("a"), targets("a", "b"), patches{targets("a", "b")}, ""},
		{"list restored", targets("a"), targets("a"), patches{targets("a", "b")}, "spec.targetRefs has its previous value"},
		{"list extended by a webhook", targets("a"), targets("a", "b", "c"), patches{targets("a", "b")}, ""},
	} {
		o := editedObject{kubeObject: newKubeObject(c.original), patches: c.patches}
		undone := o.findUndone(newKubeObject(c.live).decode())
		if (undone != nil) != (c.want != "") || (undone != nil && !strings.Contains(undone.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", c.name, undone, c.want)
		}
	}
}

// The fake cluster accepts each edit, but its objects stay as they are.
func TestRunStopsIfEditIsUndone(t *testing.T) {
	t.Parallel()
	policy := gatewayPolicy("a", onlyGET, "other")
	for _, c := range []struct {
		name         string
		editsPolicy  bool
		endlessWait  bool
		want         string
		wantsRestore bool
	}{
		{name: "at the end", want: "the change to Service shop/cart was undone"},
		{name: "during a wait", endlessWait: true, want: "the change to Service shop/cart was undone"},
		{name: "a policy", editsPolicy: true, want: "the change to AuthorizationPolicy shop/a was undone", wantsRestore: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cluster := fakeCluster{objects: []string{policy}, cartLabels: "istio.io/use-waypoint: none", outputs: map[string]string{
				"service/cart -n shop --ignore-not-found":                                     `{"items":[` + cartServiceJSON + "," + policy + `]}`,
				`jsonpath={.status.conditions[?(@.type=="istio.io/WaypointBound")].message}.`: "attached to waypoint shop/other.",
			}}
			k, log := cluster.kubectl(t)
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)

			var steps []KubectlStep
			if c.editsPolicy {
				refs := []targetRef{gatewayTarget("other"), gatewayTarget("waypoint")}
				steps = append(steps, patchStep(&sn.policies[0], jsonObject{"spec": jsonObject{"targetRefs": refs}}))
			}
			steps = append(steps, labelStep(&sn.Services[0], jsonObject{useWaypointLabel: "waypoint"}))
			if c.endlessWait {
				steps = append(steps, waitBindingStep(&sn.Services[0], waypointRef{"shop", "waypoint"}, false))
			}

			_, err = sn.Run(t.Context(), k, "waypoint", steps, 0, io.Discard, io.Discard)
			if _, isUndone := errors.AsType[*UndoneError](err); !isUndone || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got error %v, want an UndoneError with %q", err, c.want)
			}
			calls := string(testutil.Must(os.ReadFile(log)))
			if restored := strings.Contains(calls, `"istio.io/use-waypoint":"none"`); restored != c.wantsRestore {
				t.Errorf("the label was restored = %v, want %v; calls:\n%s", restored, c.wantsRestore, calls)
			}
		})
	}
}

func TestSwitchStopsIfEditIsUndone(t *testing.T) {
	t.Parallel()
	gateway := `{"kind":"Gateway","metadata":{"name":"waypoint","namespace":"shop","annotations":{` + requestsOurs + `}}}`
	k, log := (&fakeCluster{outputs: map[string]string{"gateway.gateway.networking.k8s.io/waypoint -n shop --ignore-not-found": gateway}}).kubectl(t)
	sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
	testutil.NoError(t, err)

	_, err = sn.PlanSwitch("waypoint", "a/next", false).Run(t.Context(), k, SwitchOptions{Log: io.Discard})
	for _, want := range []string{"the change to Gateway shop/waypoint was undone", "Commit this", proxyImageAnnotation + ": a/next"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got error %v, want %q", err, want)
		}
	}
	if calls := string(testutil.Must(os.ReadFile(log))); strings.Count(calls, "annotate ") != 1 {
		t.Errorf("the Gateway was not edited exactly once:\n%s", calls)
	}
}
