package rollout

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// globalShop returns a namespace whose Service cart and whose waypoint have the
// given labels.
func globalShop(t *testing.T, cartLabels, waypointLabels string) *Snapshot {
	t.Helper()
	objects := strings.NewReplacer(
		"NAMESPACE", `,"istio.io/use-waypoint":"waypoint"`,
		`"name":"cart","namespace":"shop"}`, `"name":"cart","namespace":"shop","labels":{`+cartLabels+`}}`,
	).Replace(shopObjectsJSON)
	return parseState(t, objects+`{"kind":"Service","apiVersion":"v1","metadata":{"name":"waypoint",`+
		`"namespace":"shop","labels":{`+waypointLabels+`"gateway.istio.io/managed":"istio.io-mesh-controller"}}}`)
}

func TestApplyToGlobalService(t *testing.T) {
	const global = `"istio.io/global":"true"`
	const byTier = `{"data":{"mesh":"serviceScopeConfigs: [{servicesSelector: {matchExpressions: ` +
		`[{key: tier, operator: Exists}]}, scope: GLOBAL}]"}}`
	for _, tt := range []struct {
		name, cart, waypoint, mesh string
		prepared, wantUnsafe       bool
		wantLabel                  string
	}{
		{name: "local Service", waypoint: global + ","},
		{name: "label is false", cart: `"istio.io/global":"false"`},
		{name: "global Service", cart: global, wantUnsafe: true},
		{name: "prepared", cart: global, prepared: true},
		{name: "global waypoint", cart: global, waypoint: global + ",", prepared: true, wantLabel: "istio.io/global=true"},
		{name: "custom scope", cart: `"tier":"a"`, waypoint: `"tier":"b",`, mesh: byTier, wantUnsafe: true, wantLabel: "tier=b"},
		{name: "label outside the custom scope", cart: global, mesh: byTier},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sn := globalShop(t, tt.cart, tt.waypoint)
			sn.istio.MeshConfigMap = []byte(tt.mesh)
			steps, _, err := Apply(sn, DedicatedWaypointOptions{
				ServiceAccount: "cart",
				TrafficType:    "service",
				TrafficPercent: 100,
			})
			if err != nil {
				t.Fatal(err)
			}
			change, steps := sn.PlanForOtherClusters("cart-waypoint", steps)
			var e Effects
			change.AddTo(&e, tt.prepared)
			if unsafe := len(e.Unsafe) > 0; unsafe != tt.wantUnsafe {
				t.Errorf("Unsafe = %q, want unsafe = %v", e.Unsafe, tt.wantUnsafe)
			}
			isGlobal := tt.wantUnsafe || tt.prepared
			if got := len(e.NotChecked) > 0; got != isGlobal {
				t.Errorf("NotChecked = %q, want an entry = %v", e.NotChecked, isGlobal)
			}
			if got := change.Qualify(Verdict{confidence: verified, observed: "all"}); (got.confidence == partlyVerified) != isGlobal {
				t.Errorf("verdict = %q, want partly verified = %v", got, isGlobal)
			}
			commands := mutatingCommands(steps)
			before, _, _ := strings.Cut(commands, "label service cart ")
			_, label, _ := strings.Cut(before, "label service cart-waypoint -n shop --overwrite ")
			if label, _, _ = strings.Cut(label, "\n"); label != tt.wantLabel {
				t.Errorf("the new waypoint gets the label %q before the move, want %q:\n%s", label, tt.wantLabel, commands)
			}
		})
	}
}

func TestRollbackOfGlobalServiceIsNeverBlocked(t *testing.T) {
	o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100}
	sn := globalShop(t, `"istio.io/global":"true"`, "")
	steps, _, err := Apply(sn, o)
	if err != nil {
		t.Fatal(err)
	}
	sn = stateAfterSteps(t, sn, steps)
	o.TrafficPercent = 0
	rollback, _, err := PlanCanaryTrafficShift(sn, o)
	if err != nil {
		t.Fatal(err)
	}
	deletion, _, err := DeleteSteps(sn, "cart-waypoint")
	if err != nil {
		t.Fatal(err)
	}
	for name, steps := range map[string][]KubectlStep{"canary 0%": rollback, "delete": deletion} {
		change, _ := sn.PlanForOtherClusters("cart-waypoint", steps)
		var e Effects
		change.AddTo(&e, false)
		if len(e.NotChecked) != 1 {
			t.Errorf("%s: NotChecked = %q, want the other clusters", name, e.NotChecked)
		}
		if want := name == "delete"; (len(e.Unsafe) > 0) != want {
			t.Errorf("%s: Unsafe = %q, want unsafe = %v", name, e.Unsafe, want)
		}
	}
}

// The plan annotates a Service from a server-side apply before it creates the Gateway.
func TestGlobalLabelWaitsForTheWaypointsService(t *testing.T) {
	sn := globalShop(t, `"istio.io/global":"true"`, `"istio.io/global":"true",`)
	const owners = `[{"manager":"kubectl","operation":"Apply","fieldsV1":{"f:spec":{}}}]`
	testutil.NoError(t, json.Unmarshal([]byte(owners), &sn.Services[0].Metadata.ManagedFields))
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100})
	testutil.NoError(t, err)
	_, steps = sn.PlanForOtherClusters("cart-waypoint", steps)
	var commands strings.Builder
	for _, s := range steps {
		commands.WriteString(strings.Join(s.Args, " ") + "\n")
	}
	rest := commands.String()
	for _, want := range []string{
		"annotate service cart ", "--for=condition=Programmed", "label service cart-waypoint ", "label service cart ",
	} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or too early in the plan:\n%s", want, commands.String())
		}
	}
}
