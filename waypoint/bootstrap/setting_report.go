package bootstrap

import "github.com/gowaypoint/gowaypoint/internal/shared/redact"

// A SettingReport describes a startup setting that behaves differently than
// with Istio's agent and Envoy.
type SettingReport struct {
	// Setting has the form "env NAME", "flag --name", "annotation name",
	// "ProxyConfig.path" or "label name".
	Setting string `json:"setting"`
	Value   string `json:"value"` // truncated if it is long, and hidden if it has a credential
	Reason  string `json:"why"`
	// ShouldLogAsWarning is true if the difference affects traffic, policy or
	// secrets, and should be logged as a warning rather than as information.
	ShouldLogAsWarning bool `json:"loud"`
}

type settingReportList []SettingReport

func (r *settingReportList) add(warn bool, field, value, reason string) {
	const maxValueLen = 120
	if redact.HoldsCredential(field, value) {
		value = redact.Placeholder
	}
	if len(value) > maxValueLen {
		value = value[:maxValueLen] + "…"
	}
	*r = append(*r, SettingReport{Setting: field, Value: value, Reason: reason, ShouldLogAsWarning: warn})
}
