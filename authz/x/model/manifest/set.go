package manifest

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"

	meshconfig "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A Set holds the policies and mesh configuration read from the input. It is
// not modified after [Load] returns, except where a field says so. Lookups need
// a Set that comes from Load, [Read] or [Set.Clone].
type Set struct {
	// Policies and Authentications are in input order.
	Policies        []Policy
	Authentications []RequestAuthentication
	// Mesh describes the Services, Gateways and workloads that could enforce
	// the policies, as far as the input shows.
	Mesh istio.Mesh
	// MeshConfig is nil if the input has none.
	MeshConfig *meshconfig.MeshConfig
	// FilterChains lists the filter chains from a config_dump or from istioctl,
	// in input order. Most inputs have either policies or chains.
	FilterChains []FilterChain
	// IgnoredInputs lists the files and objects that were not used.
	IgnoredInputs []UnusedInput
	// NonManifests is the number of entries in IgnoredInputs that were found in
	// a directory but are not usable Kubernetes objects, such as Helm templates
	// and the files of other tools.
	NonManifests int
	// PodAddresses maps the namespace/name of each pod and workload of
	// [Options.Cluster] to its addresses.
	PodAddresses map[string][]netip.Addr
	// AppliedObjects counts the objects that were applied over [Options.Cluster].
	AppliedObjects int
	// SkippedInputs lists the relevant input that could not be evaluated.
	SkippedInputs []Skipped
	// OpaqueInputs lists the other input that was not evaluated, such as a release
	// of a remote Helm chart. A decision assumes that it has no effect.
	OpaqueInputs []Skipped
	// BrokenMeshConfigs names the files that look like a MeshConfig and do not parse.
	BrokenMeshConfigs []string
	// Files describes each file that [Load] found, by name. It is nil unless
	// [Options.SkipUnreadable] is set.
	Files map[string]InputFile
	// EnrollmentCommands holds the commands in scripts that enroll objects in a waypoint.
	EnrollmentCommands []string
	// OmittedErrors holds the errors that [Options.OmitInvalid] forgave.
	OmittedErrors Errors
	// InvalidObjects holds the errors of the Services, Gateways, Namespaces and
	// workloads that were found in directories and omitted because they are
	// invalid. No policy refers to these objects.
	InvalidObjects Errors
	// DefinitionConflicts lists the Namespaces, Services and workloads that
	// have conflicting definitions in the input.
	DefinitionConflicts []DuplicateObjectConflict
	// MatchedPatterns lists the entries of Options.Exclude and Options.Include
	// that matched a file or directory.
	MatchedPatterns []string
	// UnbuiltKustomizations lists the directories whose kustomization modifies
	// objects but was not built. The applied objects differ from the files in
	// these directories.
	UnbuiltKustomizations []string
	// Unknowns lists the objects whose effect on requests is not predicted.
	Unknowns []*Unknown
	// NetworkPolicies is in input order.
	NetworkPolicies []NetworkPolicy
	// AbsentGateways lists Gateways that are known not to exist, such as those
	// that only the other side of a diff defines. The caller may set it.
	AbsentGateways []istio.Gateway
	// Counterpart is the other side of a diff, or nil. Its workloads describe the
	// clients that only it has. The caller may set it.
	Counterpart *Set
	// HasAllAuthentications is true if a RequestAuthentication that is not in the
	// input does not exist. That is assumed if the input has Namespaces, Services
	// and workloads. The caller may set it.
	HasAllAuthentications bool

	content  map[[sha256.Size]byte]bool // see HasSameContent
	coverage Coverage
	routing  routing

	givenTrustDomains []string  // see Options.TrustDomains
	omittedSettings   omissions // of MeshConfig

	peerAuthentications map[string][]peerAuthentication // by namespace
	podTemplates        map[istio.Object]PodTemplate    // by workload

	unnamespaced map[string]bool // see HasUnnamespaced
	// podWorkloads maps each pod of a cluster to its workload, both as
	// namespace/name. It is nil without Options.Cluster.
	podWorkloads      map[string]string
	namespacesInFiles map[string]bool

	lookupIndex *manifestLookupTables
	resources   resources // details that Mesh does not hold
}

// A Policy is an AuthorizationPolicy together with its location in the input.
type Policy struct {
	istio.Policy
	objectSourceFileInfo
}

// A RequestAuthentication is an Istio RequestAuthentication together with its
// location in the input.
type RequestAuthentication struct {
	istio.RequestAuthentication
	objectSourceFileInfo
}

// An UnusedInput is an object or file that was not used, together with the
// reason.
type UnusedInput struct {
	SourceLocation
	ObjectOrFileName string // such as "ConfigMap shop/settings"
	Reason           string
}

func (i UnusedInput) String() string {
	return fmt.Sprintf("%s: %s: %s", i.SourceLocation, i.ObjectOrFileName, i.Reason)
}

// An objectSourceFileInfo records where an object was read from, so that the
// lines of its fields can be found.
type objectSourceFileInfo struct {
	location        SourceLocation
	sourceSpan      sourceSpan
	fieldLineFinder *fieldLineFinder // nil if the object was not read from input
	// kustomizeInputFiles identifies the source files of the object if a
	// kustomization built it. Otherwise it is nil.
	kustomizeInputFiles *kustomizedPolicySources
}

// FieldLocation returns the location of a field, such as
// spec.rules[0].to[1].operation.paths[0] or
// metadata.annotations[istio.io/dry-run]. If the field is absent, it returns
// the location of the nearest enclosing field.
func (o objectSourceFileInfo) FieldLocation(field string) SourceLocation {
	if o.kustomizeInputFiles != nil {
		return o.kustomizeInputFiles.documents[0].fieldLocation(field)
	}
	l := o.location
	if field != "" && o.fieldLineFinder != nil && l.DocumentNumber > 0 { // A cluster has no documents.
		l.Line = o.fieldLineFinder.reparse(&o.sourceSpan).lineOfPath(field)
	}
	return l
}

// LocationToEdit returns the location that a user must edit to change the given
// field. It is the same as FieldLocation unless a kustomize patch set the
// field's value, in which case it is the location of the patch.
func (o objectSourceFileInfo) LocationToEdit(field string) SourceLocation {
	if o.kustomizeInputFiles != nil {
		return o.kustomizeInputFiles.locationThatSetsField(field)
	}
	return o.FieldLocation(field)
}

// IsFieldWrittenInFile reports whether field is present in the object's source.
func (o objectSourceFileInfo) IsFieldWrittenInFile(field string) bool {
	return o.fieldLineFinder != nil && o.fieldLineFinder.reparse(&o.sourceSpan).valueAtPath(field) != nil
}

// HasCommentAboveListItem reports whether a comment directly precedes a list
// item, such as spec.rules[1].
func (o objectSourceFileInfo) HasCommentAboveListItem(field string) bool {
	if o.fieldLineFinder == nil {
		return false
	}
	n := o.fieldLineFinder.reparse(&o.sourceSpan).valueAtPath(field)
	if o.kustomizeInputFiles != nil { // kustomize drops comments
		n = o.kustomizeInputFiles.documents[0].valueAtPath(field)
	}
	return n != nil && n.hasPrecedingComment
}

// IstioPolicies returns the policies in the form that package istio accepts.
func (s *Set) IstioPolicies() []istio.Policy {
	out := make([]istio.Policy, len(s.Policies))
	for i := range s.Policies {
		out[i] = s.Policies[i].Policy
	}
	return out
}

// IstioAuthentications returns the RequestAuthentications in the form that
// package istio accepts.
func (s *Set) IstioAuthentications() []istio.RequestAuthentication {
	out := make([]istio.RequestAuthentication, len(s.Authentications))
	for i := range s.Authentications {
		out[i] = s.Authentications[i].RequestAuthentication
	}
	return out
}

// LocateErrors converts an error from package istio to [Errors], adding the
// locations of the fields that it names.
func (s *Set) LocateErrors(err error) error {
	var out Errors
	for _, one := range flattenErrors(err) {
		e := &Error{Problem: one.Error()}
		if m := policyErrorPattern().FindStringSubmatch(e.Problem); m != nil {
			at := func(string) SourceLocation { return SourceLocation{} }
			if p := s.Policy(m[2], m[3]); p != nil && m[1] == "AuthorizationPolicy" {
				at = p.FieldLocation
			}
			for i := range s.Authentications {
				a := &s.Authentications[i]
				if m[1] == "RequestAuthentication" && a.Namespace == m[2] && a.Name == m[3] {
					at = a.FieldLocation
				}
			}
			field := m[4]
			if !strings.HasPrefix(field, "annotation") && field != "" {
				field = "spec." + field
			}
			e.SourceLocation = at(field)
			e.Object = m[1] + " " + m[2] + "/" + m[3]
			e.FieldPath = field
			e.Problem = m[5]
		}
		out = append(out, e)
	}
	return out
}

// policyErrorPattern matches an error from package istio. It captures the kind,
// namespace, name, optional field and message.
var policyErrorPattern = lazyregexp.New(
	`^(AuthorizationPolicy|RequestAuthentication) ([^/ ]*)/([^: ]*): (?:([a-zA-Z]+[a-zA-Z0-9.\[\]]*): )?((?s:.*))$`)

func flattenErrors(err error) []error {
	if many, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // only a list at the outermost level
		var out []error
		for _, e := range many.Unwrap() {
			out = append(out, flattenErrors(e)...)
		}
		return out
	}
	return []error{err}
}
