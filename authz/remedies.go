package authz

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// AddRemedies sets the fields Remedies and Sent of denied, which is the reading of r that
// one of the policy sets in c denies. [Chain.Decide] and [Chain.Explain] do that
// themselves. A [PolicySet] cannot, because another set may deny the request too.
func (c Chain) AddRemedies(denied *Reading, r *Request) {
	remedySearch{chain: c, mayAskProvider: true}.complete(denied, r)
}

// addRemediesTo completes v, which is the verdict for r, if it denies a reading.
func (c Chain) addRemediesTo(v *Verdict, r *Request, asEnforced bool) {
	if v.Reading != nil && !v.Allowed {
		remedySearch{chain: c, asEnforced: asEnforced, mayAskProvider: !v.awaitsProvider()}.complete(v.Reading, r)
	}
}

// A remedySearch decides a denied request again with each remedy.
type remedySearch struct {
	chain Chain
	// asEnforced is true if the dry-run policies count too.
	asEnforced bool
	// mayAskProvider is true if a request passes when only a CUSTOM policy remains.
	mayAskProvider bool
}

func (s remedySearch) complete(denied *Reading, r *Request) {
	if denied.Cause == "" || denied.Cause == CausePathLimit {
		return // a rule excludes the reading, whatever the user declares
	}
	var candidates proxysetting.Remedies
	if r.CheckCallerAddress {
		candidates |= proxysetting.TrustGateway
	}
	sent, hasNames := pathWithEscapedNames(r)
	if hasNames {
		candidates |= proxysetting.KeepSlashes
	}
	const both = proxysetting.TrustGateway | proxysetting.KeepSlashes
	for _, remedies := range [...]proxysetting.Remedies{proxysetting.TrustGateway, proxysetting.KeepSlashes, both} {
		if remedies&^candidates != 0 || !s.passesWith(remedies, *r) {
			continue
		}
		denied.Remedies = remedies
		if remedies&proxysetting.KeepSlashes != 0 && denied.Cause != CauseRewrite {
			denied.Sent = sent
		}
		return
	}
}

// pathWithEscapedNames returns the normalized path of r, and reports whether
// [proxysetting.KeepSlashes] is worth trying for it. A path that hides a ".." is a probe,
// and no reason to change a setting.
func pathWithEscapedNames(r *Request) (path string, ok bool) {
	if r.KeepEscapedSlashes || !pathnorm.HasEscapedSlash(r.Path) {
		return "", false
	}
	var p normalizedRequestPath
	p.parse(r)
	if !p.isKnown() {
		return "", false
	}
	if !pathnorm.MayClimb(p.path) {
		return p.path, true
	}
	readings, ok := pathnorm.Readings(p.path)
	hidesDots := slices.ContainsFunc(readings, func(r pathnorm.Reading) bool { return r.Climbs })
	return p.path, ok && !hidesDots
}

func (s remedySearch) passesWith(remedies proxysetting.Remedies, r Request) bool {
	if remedies&proxysetting.TrustGateway != 0 {
		r.CheckCallerAddress = false
	}
	if remedies&proxysetting.KeepSlashes != 0 {
		r.KeepEscapedSlashes = true
	}
	var v Verdict
	if s.asEnforced {
		v = s.chain.decideAsEnforced(&r)
	} else {
		v = s.chain.decide(&r)
	}
	return v.Allowed || (s.mayAskProvider && v.awaitsProvider())
}
