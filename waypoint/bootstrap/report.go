package bootstrap

// Report names a setting that does not do what it does under Istio's agent and Envoy.
type Report struct {
	Field string `json:"setting"` // "env NAME", "flag --name", "annotation name", "ProxyConfig.path", "label name"
	Value string `json:"value"`   // as set; long values are cut
	Why   string `json:"why"`
	// Loud asks for a warning instead of an informational line: traffic, policy or secrets are affected.
	Loud bool `json:"loud"`
}

type reports []Report

func (r *reports) add(loud bool, field, value, why string) {
	const most = 120
	if len(value) > most {
		value = value[:most] + "…"
	}
	*r = append(*r, Report{Field: field, Value: value, Why: why, Loud: loud})
}
