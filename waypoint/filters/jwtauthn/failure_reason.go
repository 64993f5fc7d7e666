package jwtauthn

import (
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// failureReason explains for the failure log why JWT verification ended with
// status s. It returns the category of the failure and a description. The
// description quotes claims of the token, which have not been verified.
func (v *verification) failureReason(s verifyStatus) (failures.Cause, string) {
	if v.jwksFailureReason != "" &&
		(s == statusJWKSFetchFailed || s == statusUnknownKey || s == statusVerificationFailed) {
		return failures.TokenKeysMissing, strings.TrimSuffix(v.jwksFailureReason+"; "+v.describeIssuer(), "; ")
	}
	reason := s.String()
	if t := v.lastTokenClaims; t != nil {
		switch s {
		case statusExpired:
			reason += " since " + formatUnixTime(t.expiresAt)
		case statusNotYetValid:
			reason += ", valid from " + formatUnixTime(t.notBefore)
		case statusWrongAudience:
			reason += fmt.Sprintf(": %q", strings.Join(t.audiences[:min(len(t.audiences), 3)], ","))
		}
	}
	if issuer := v.describeIssuer(); issuer != "" {
		reason += "; " + issuer
	}
	return failures.TokenRefused, reason
}

func (v *verification) describeIssuer() string {
	if v.lastTokenClaims == nil || v.lastTokenClaims.issuer == "" {
		return ""
	}
	return fmt.Sprintf("issuer %q", v.lastTokenClaims.issuer[:min(len(v.lastTokenClaims.issuer), 100)])
}

func formatUnixTime(seconds uint64) string {
	// Clamped, so it cannot overflow.
	return time.Unix(int64(min(seconds, 1<<40)), 0).UTC().Format(time.DateTime) + " UTC"
}
