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

	// LabelCaution follows the advice to change a waypoint label by hand.
	LabelCaution = `Another waypoint can allow requests that are denied today; "waypoint apply" checks that before it sets a label.`

	// TrafficTypeCaution follows the advice to let a waypoint handle more traffic.
	TrafficTypeCaution = "Pods that admit the waypoint then also admit every client that the waypoint allows."

	// AllowCaution follows the advice to add a target to a policy.
	AllowCaution = "A second ALLOW policy for the same Service allows requests that the first one denies."
)
