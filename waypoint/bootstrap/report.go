package bootstrap

// Report names a setting that does not do what it does under Istio's agent and Envoy.
type SettingReport struct {
	Setting string `json:"setting"` // "env NAME", "flag --name", "annotation name", "ProxyConfig.path", "label name"
	Value   string `json:"value"`   // as set; long values are cut
	Reason  string `json:"why"`
	// Loud asks for a warning instead of an informational line: traffic, policy or secrets are affected.
	Warn bool `json:"loud"`
}

type settingReports []SettingReport

func (r *settingReports) add(warn bool, field, value, reason string) {
	const maxValueLen = 120
	if len(value) > maxValueLen {
		value = value[:maxValueLen] + "…"
	}
	*r = append(*r, SettingReport{Setting: field, Value: value, Reason: reason, Warn: warn})
}
