package manifest

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// DigestOfAdditions returns a digest of the definitions that s has and other lacks,
// among those that [Set.HasSameContent] compares. It does not depend on file names, or
// on the objects that both sets share. If other is nil, it covers all definitions.
func (s *Set) DigestOfAdditions(other *Set) string {
	if other == nil {
		other = &Set{lookupIndex: &manifestLookupTables{}}
	}
	var digests []string
	for digest := range s.content {
		if !other.content[digest] {
			digests = append(digests, string(digest[:]))
		}
	}
	for i := range s.Policies {
		p := &s.Policies[i].Policy
		if there := other.Policy(p.Namespace, p.Name); there == nil || !SamePolicy(p, &there.Policy) {
			digests = append(digests, fmt.Sprint(p.Namespace, "/", p.Name, DigestOf(p.Spec), p.Annotations[istio.DryRun]))
		}
	}
	if !proto.Equal(s.MeshConfig, other.MeshConfig) {
		digests = append(digests, DigestOf(s.MeshConfig))
	}
	slices.Sort(digests)
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", digests)))
}

// DigestOf returns a digest of m, which may be nil.
func DigestOf(m proto.Message) string {
	text, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // A decoded message always encodes.
	return fmt.Sprintf("%x", sha256.Sum256(text))
}
