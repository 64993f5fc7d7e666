package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestOnlyOwnPodsHideTemplate(t *testing.T) {
	jobOf := func(cronJob string) string {
		return `{"kind":"Job","metadata":{"ownerReferences":[{"kind":"CronJob","name":"` + cronJob + `"}]}}`
	}
	jobs := map[string]string{
		"job report-29980800":       jobOf("report"),
		"job by-hand":               jobOf("report"),
		"job report-daily-29980800": jobOf("report-daily"),
		"job report-2027":           `{"kind":"Job"}`,
	}
	for _, c := range []struct {
		controller, podOwner string // as "KIND NAME"
		hasPods              bool
	}{
		{"Deployment report", "ReplicaSet report-5d9f", true},
		{"Deployment report", "ReplicaSet report-api-5d9f", false},
		{"Deployment report", "StatefulSet report", false},
		{"Deployment report", "", false},
		{"StatefulSet report", "StatefulSet report", true},
		{"StatefulSet report", "ReplicaSet report-5d9f", false},
		{"DaemonSet report", "DaemonSet report", true},
		{"CronJob report", "Job report-29980800", true},
		{"CronJob report", "Job report-daily-29980800", false},
		{"CronJob report", "Job by-hand", true},
		{"CronJob report", "Job report-2027", false},
		{"CronJob report", "Job report-unreadable", false},
		{"CronJob report", "ReplicaSet report-api-5d9f", false},
		{"CronJob report", "ReplicaSet report-5d9f", false},
	} {
		owners := ""
		if kind, name, ok := strings.Cut(c.podOwner, " "); ok {
			owners = fmt.Sprintf(`{"kind":%q,"name":%q}`, kind, name)
		}
		sn := parseState(t, `{"kind":"Pod","metadata":{"name":"report","namespace":"shop",`+
			`"labels":{"pod-template-hash":"5d9f"},"ownerReferences":[`+owners+`]}}`)
		kind, name, _ := strings.Cut(c.controller, " ")
		controller := newKubeObject(jsonObject{"kind": kind, "metadata": jsonObject{"name": name, "namespace": "shop"}})
		sn.readControllers = func() ([]kubeObject, map[string]error) { return []kubeObject{*controller}, nil }
		sn.getObject = fakeObjectGetter(jobs)
		templates, notes := sn.templatesWithoutPods()
		if got := len(templates) == 0; got != c.hasPods {
			t.Errorf("%s beside a pod of %q: has pods = %t, want %t", c.controller, c.podOwner, got, c.hasPods)
		}
		if wantNote := c.podOwner == "Job report-unreadable"; (len(notes) > 0) != wantNote {
			t.Errorf("%s beside a pod of %q: notes = %q, want a note = %t", c.controller, c.podOwner, notes, wantNote)
		}
	}
}

func TestRestartOfStatefulSetIsAnnounced(t *testing.T) {
	for strategy, want := range map[string]bool{
		`{}`:                                true,
		`{"rollingUpdate":{"partition":0}}`: true,
		`{"rollingUpdate":{"partition":2}}`: true,
		`{"rollingUpdate":{"partition":3}}`: false,
		`{"type":"OnDelete"}`:               false,
	} {
		getOwner := fakeObjectGetter(map[string]string{"StatefulSet.v1.apps web": fmt.Sprintf(
			`{"kind":"StatefulSet","apiVersion":"apps/v1","metadata":{"name":"web","namespace":"shop"},
			"spec":{"replicas":3,"updateStrategy":%s,"template":{"metadata":{}}}}`, strategy)})
		sn := shopNamespaceState(t, "")
		for _, percent := range []int{100, 0} {
			sn.getObject = getOwner
			steps, notes, err := Apply(sn,
				DedicatedWaypointOptions{ServiceAccount: "web", TrafficType: "workload", TrafficPercent: percent})
			testutil.NoError(t, err)
			if got := strings.Contains(fmt.Sprint(notes), "the pods will restart"); got != want {
				t.Errorf("%s, %d%%: got the notes %q, want a restart = %t", strategy, percent, notes, want)
			}
			sn = stateAfterSteps(t, sn, steps)
		}
	}
}
