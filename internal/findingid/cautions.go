package findingid

// Some hints would allow a denied request if they were followed by themselves.
// Every command that gives such a hint adds one of these cautions to it.
const (
	// EnrollmentCaution follows the advice to send traffic through a waypoint.
	EnrollmentCaution = "The pods then see the waypoint as their client, so first copy their policies' rules about clients to a policy with targetRefs. " +
		"Beside another ALLOW policy, write them as DENY rules, because ALLOW policies add up."

	// TargetRefsCaution follows the advice to move rules from a selector to
	// targetRefs.
	TargetRefsCaution = "A waypoint must exist first, so give the Service one if it has none. " + EnrollmentCaution
)
