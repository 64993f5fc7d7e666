package jwtverify

import (
	"fmt"
	"strings"
	"time"
)

// These statuses are defined here so that the package does not import net/http.
const (
	httpUnauthorized       = 401
	httpForbidden          = 403
	httpServiceUnavailable = 503
)

// Reply returns the HTTP status and the body with which Envoy rejects the request.
// The status is 0 if the request may pass.
func (r *Result) Reply() (status int, body string) {
	switch {
	case r.Status == StatusWrongAudience:
		return httpForbidden, r.Status.String()
	case r.Status != StatusValid:
		return httpUnauthorized, r.Status.String()
	case r.InvalidHeader != "":
		return httpServiceUnavailable, "invalid header value for: " + r.InvalidHeader
	}
	return 0, ""
}

// maxRealmPathLen is the maximum number of bytes of the request path that
// appear in the www-authenticate realm.
const maxRealmPathLen = 256

// Challenge returns the www-authenticate header of the reply, or "" if it has
// none. The arguments are the parts of the URL that the client requested. Quotes
// and backslashes in them are escaped, so that they cannot end the quoted realm.
func (r *Result) Challenge(scheme, host, target string) string {
	if r.Status == StatusValid {
		return ""
	}
	url := scheme + "://" + host + target[:min(len(target), maxRealmPathLen)]
	challenge := `Bearer realm="` + realmEscaper.Replace(url) + `"`
	if r.Status != StatusTokenMissing {
		challenge += `, error="invalid_token"`
	}
	return challenge
}

var realmEscaper = strings.NewReplacer(`"`, "%22", `\`, "%5C")

// LacksKeys reports whether the request is rejected because keys could not be
// fetched, so that its token may well be valid.
func (r *Result) LacksKeys() bool {
	s := r.Status
	return r.keysFailure != "" && (s == StatusJWKSFetchFailed || s == StatusUnknownKey || s == StatusVerificationFailed)
}

// Reason explains a rejection for a log. It quotes claims of the token, which
// have not been verified.
func (r *Result) Reason() string {
	if r.Status == StatusValid {
		return "a JWT claim is not a valid value for header " + r.InvalidHeader
	}
	reason := r.Status.String()
	if r.LacksKeys() {
		reason = r.keysFailure
	}
	t := r.lastClaims
	if t == nil {
		return reason
	}
	switch r.Status {
	case StatusExpired:
		reason += " since " + formatUnixTime(t.expiresAt)
	case StatusNotYetValid:
		reason += ", valid from " + formatUnixTime(t.notBefore)
	case StatusWrongAudience:
		reason += fmt.Sprintf(": %q", strings.Join(t.audiences[:min(len(t.audiences), 3)], ","))
	}
	if t.issuer != "" {
		reason += fmt.Sprintf("; issuer %q", t.issuer[:min(len(t.issuer), 100)])
	}
	return reason
}

func formatUnixTime(seconds uint64) string {
	// Clamped, so it cannot overflow.
	return time.Unix(int64(min(seconds, 1<<40)), 0).UTC().Format(time.DateTime) + " UTC"
}
