package identity

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestNewTrustAnchorsDiscardUpstreamSessions(t *testing.T) {
	store := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	client := testutil.Must(store.ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {"validation_context_sds_secret_config": {"name": "ROOTCA"}}}`)))
	before := client.currentSessions()
	if client.currentSessions() != before {
		t.Error("the sessions were discarded although nothing changed")
	}
	testutil.NoError(t, store.SetTrustAnchors(newTestCA(t, "other", nil).pem))
	if client.currentSessions() == before {
		t.Error("the sessions outlived their trust anchors")
	}
}
