package authzcmd

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// warnAboutDeniedReading adds a warning to out if the request passes as it was sent, but
// not as a backend may read it. For example, a backend may serve /admin for //admin.
func (ch *checker) warnAboutDeniedReading(out *checkResult, request authz.Request, asSent authz.Verdict) {
	ac := ch.authzContext
	request.CheckReadings = true
	v := ac.authzChain.Decide(&request).IfProviderAllows()
	d, effect := &v.Decision, "denies this request"
	if v.Allowed && v.Custom != nil && asSent.Custom == nil {
		d = v.Custom
		effect = "sends this request to a provider"
	}
	if !asSent.Allowed || d.Reading == nil {
		return
	}
	ch.request.LimitRemedies(d.Reading)
	match := "which no ALLOW policy matches"
	if d == v.Custom {
		match = "which matches " + ac.newPolicyRef(d.Policy, d.Source, "CUSTOM").String()
	} else if d.Policy != "" {
		match = "which matches " + ac.newPolicyRef(d.Policy, d.Source, actionName(d.Action)).String()
	}
	warning := d.Reading.String() + ", " + match
	// A config_dump can be a waypoint's too.
	if ac.target == nil || ac.target.Workload == nil {
		warning = "gowaypoint " + effect + ", but Envoy does not: " + warning
	}
	if advice := ch.adviseStricterMode(); advice != "" {
		warning += "; " + advice
	}
	out.Warnings = append(out.Warnings, warning)
}

// adviseStricterMode names the first normalization mode with which any proxy denies the
// request. It returns "" if there is none.
func (ch *checker) adviseStricterMode() string {
	at := slices.Index(pathNormalizationModes, ch.authzContext.pathNormalization)
	for _, mode := range pathNormalizationModes[at+1:] {
		o, err := manifest.ParsePathNormalization(mode)
		if err != nil {
			continue
		}
		r, err := ch.request.ToAuthzRequest(o)
		if err == nil && !ch.authzContext.authzChain.Decide(r).IfProviderAllows().Allowed {
			return ch.adviseMode(mode, o)
		}
	}
	return ""
}

// adviseMode says how to make the mesh normalize paths as mode does, whose options are o.
func (ch *checker) adviseMode(mode string, o pathnorm.Options) string {
	if ch.authzContext.manifests.WithConnectionSettings(o) != o {
		return "with pathNormalization " + mode + ", and without the connectionSettings that override it, it would be denied"
	}
	return "with pathNormalization " + mode + " it would be denied"
}
