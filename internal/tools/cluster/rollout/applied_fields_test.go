package rollout

import (
	"encoding/json"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestRecordOfAppliedFields(t *testing.T) {
	const (
		ownsLabel = `"fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}}`
		ownsSpec  = `"fieldsV1": {"f:spec": {}}`
		service   = `{"type": "NodePort", "clusterIP": "10.0.0.1"}`
		onlyLabel = `{"metadata":{"labels":{"a":"b"}}}`
		onlySpec  = `{"metadata":{},"spec":{"type":"NodePort"}}`
	)
	for _, c := range []struct{ name, manager, spec, want string }{
		{"server-side apply", `"manager": "kubectl", "operation": "Apply", ` + ownsLabel, service, onlyLabel},
		{"Helm 3", `"manager": "helm", "operation": "Update", ` + ownsLabel, service, onlyLabel},
		{"kubectl label", `"manager": "kubectl-label", "operation": "Update", ` + ownsLabel, service, onlySpec},
		{"status", `"manager": "c", "operation": "Apply", "subresource": "status", ` + ownsLabel, service, onlySpec},
		{"host network", `"manager": "helm", ` + ownsSpec, `{"template": {"spec": {"hostNetwork": true, "dnsPolicy": "None"}}}`,
			`{"metadata":{},"spec":{"template":{"metadata":{},"spec":{"hostNetwork":true}}}}`},
		{"pod network", `"manager": "helm", ` + ownsSpec, `{"template": {"spec": {"dnsPolicy": "None"}}}`,
			`{"metadata":{},"spec":{"template":{"metadata":{}}}}`},
	} {
		var live jsonObject
		text := `{"metadata": {"labels": {"a": "b", "c": "d"}, "managedFields": [{` + c.manager + `}]}, "spec": ` + c.spec + `}`
		testutil.NoError(t, json.Unmarshal([]byte(text), &live))
		if got := objectAt(withAppliedFields(live), "metadata", "annotations")[lastAppliedAnnotation]; got != c.want {
			t.Errorf("%s: got the record %s, want %s", c.name, got, c.want)
		}
	}
}
