// Package v1 declares the names that Istio's injector reads from security.openshift.io.
package v1

// These annotations say which IDs the pods of a namespace may use, and which constraints
// have admitted a pod.
const (
	UIDRangeAnnotation           = "openshift.io/sa.scc.uid-range"
	SupplementalGroupsAnnotation = "openshift.io/sa.scc.supplemental-groups"
	ValidatedSCCAnnotation       = "openshift.io/scc"
)

// These strategies restrict IDs to a range.
const (
	RunAsUserStrategyMustRunAsRange     = "MustRunAsRange"
	SupplementalGroupsStrategyMustRunAs = "MustRunAs"
)

// SecurityContextConstraints restricts the IDs of a pod's processes.
type SecurityContextConstraints struct {
	RunAsUser struct {
		Type        string `json:"type"`
		UIDRangeMin *int64 `json:"uidRangeMin"`
		UIDRangeMax *int64 `json:"uidRangeMax"`
	} `json:"runAsUser"`
	SupplementalGroups struct {
		Type   string    `json:"type"`
		Ranges []IDRange `json:"ranges"`
	} `json:"supplementalGroups"`
}

// An IDRange includes both of its ends.
type IDRange struct {
	Min int64 `json:"min"`
	Max int64 `json:"max"`
}
