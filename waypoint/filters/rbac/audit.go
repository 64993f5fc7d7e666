package rbac

import (
	"encoding/json"
	"io"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// An auditLine is the JSON record that the StdoutAuditLog logger writes. It has
// the fields of gRPC's logger of the same name, and additional fields that
// describe requests other than gRPC calls.
type auditLine struct {
	Timestamp time.Time `json:"timestamp"`
	// FilterName is the name of the filter that made the decision. gRPC uses
	// this field for the name of its policy file.
	FilterName       string `json:"policy_name"`
	MatchedRule      string `json:"matched_rule"` // empty if no policy matched
	Authorized       bool   `json:"authorized"`
	IsShadowDecision bool   `json:"shadow,omitempty"` // decided by shadow rules, so not enforced
	Principal        string `json:"principal"`
	Source           string `json:"source,omitempty"`
	Destination      string `json:"destination,omitempty"`
	Method           string `json:"method,omitempty"`
	Authority        string `json:"authority,omitempty"`
	// Path omits the query and the path parameters, which may be credentials.
	Path string `json:"rpc_method,omitempty"`
}

// writeAuditLine writes the decision d of the named filter to w as one line of
// JSON. shadow specifies whether shadow rules made the decision.
func writeAuditLine(w io.Writer, name string, a *requestAttributes, d *authz.Decision, shadow bool) {
	r := &a.authzRequest
	line := auditLine{
		Timestamp:        time.Now().UTC(),
		FilterName:       name,
		MatchedRule:      d.Policy,
		Authorized:       d.Allowed,
		IsShadowDecision: shadow,
		Method:           r.Method,
		Authority:        r.Authority,
		Path:             redact.Path(r.Path),
	}
	line.Principal, _ = a.FilterState(authz.PeerPrincipal)
	if line.Principal == "" && r.Peer != nil && len(r.Peer.URISANs) > 0 {
		line.Principal = r.Peer.URISANs[0]
	}
	if r.SourceIP.IsValid() {
		line.Source = r.SourceIP.String()
	}
	if r.Destination.IsValid() {
		line.Destination = r.Destination.String()
	}
	b, err := json.Marshal(map[string]auditLine{"rbac_audit_log": line})
	if err != nil { // unreachable: all fields can be marshaled
		return
	}
	_, _ = w.Write(append(b, '\n')) // a write error must not affect the decision
}
