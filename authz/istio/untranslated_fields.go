package istio

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A program may build this package with a newer istio.io/api. A field that the API has
// gained since would then be dropped, and a rule without one of its conditions matches too
// much. This file rejects such fields.

var errUntranslatedField = errors.New("this version of gowaypoint does not support the field; upgrade gowaypoint")

// translatedFields returns the JSON names of the fields of a message that this package
// translates. It returns false for a message that is not Istio's, such as a duration.
func translatedFields(message protoreflect.FullName) ([]string, bool) {
	switch message {
	case "istio.security.v1beta1.AuthorizationPolicy":
		return []string{"selector", "targetRef", "targetRefs", "rules", "action", "provider"}, true
	case "istio.security.v1beta1.AuthorizationPolicy.ExtensionProvider":
		return []string{"name"}, true
	case "istio.security.v1beta1.Rule":
		return []string{"from", "to", "when"}, true
	case "istio.security.v1beta1.Rule.From":
		return []string{"source"}, true
	case "istio.security.v1beta1.Rule.To":
		return []string{"operation"}, true
	case "istio.security.v1beta1.Source":
		return []string{
			"principals", "notPrincipals", "requestPrincipals", "notRequestPrincipals", "namespaces", "notNamespaces",
			"serviceAccounts", "notServiceAccounts", "ipBlocks", "notIpBlocks", "remoteIpBlocks", "notRemoteIpBlocks",
			"trustDomains", "notTrustDomains",
		}, true
	case "istio.security.v1beta1.Operation":
		return []string{"hosts", "notHosts", "ports", "notPorts", "methods", "notMethods", "paths", "notPaths"}, true
	case "istio.security.v1beta1.Condition":
		return []string{"key", "values", "notValues"}, true
	case "istio.security.v1beta1.RequestAuthentication":
		return []string{"selector", "targetRef", "targetRefs", "jwtRules"}, true
	case "istio.security.v1beta1.JWTRule":
		return []string{
			"issuer", "audiences", "jwksUri", "jwks", "fromHeaders", "fromParams", "fromCookies", "forwardOriginalToken",
			"outputPayloadToHeader", "outputClaimToHeaders", "timeout", "spaceDelimitedClaims", "presence",
		}, true
	case "istio.security.v1beta1.JWTHeader":
		return []string{"name", "prefix"}, true
	case "istio.security.v1beta1.ClaimToHeader":
		return []string{"header", "claim"}, true
	case "istio.type.v1beta1.WorkloadSelector":
		return []string{"matchLabels"}, true
	case "istio.type.v1beta1.PolicyTargetReference":
		return []string{"group", "kind", "name", "namespace"}, true
	}
	return nil, false
}

// checkFieldsOutsideRules rejects the untranslated fields of spec that are not in its rules.
// Such a field may change where the policy applies, so it is an error for any target.
func (pv *policyValidator) checkFieldsOutsideRules(spec proto.Message) {
	pv.checkFields(spec, "rules", "jwtRules")
}

// checkFields rejects the untranslated fields of spec, at any depth. It does not descend into
// the fields named in except.
func (pv *policyValidator) checkFields(spec proto.Message, except ...string) {
	for _, path := range untranslatedFields(spec.ProtoReflect(), except) {
		pv.addError(path, errUntranslatedField)
	}
}

// untranslatedFields returns the sorted paths of the untranslated fields that m sets.
func untranslatedFields(m protoreflect.Message, except []string) (paths []string) {
	known, isIstio := translatedFields(m.Descriptor().FullName())
	if !isIstio {
		return nil
	}
	// The message was decoded from one that a newer API had encoded.
	if len(m.GetUnknown()) > 0 {
		paths = append(paths, "(unknown field)")
	}

	for field, value := range m.Range {
		name := field.JSONName()
		switch {
		case !slices.Contains(known, name):
			paths = append(paths, name)
		case field.Message() == nil, field.IsMap(), slices.Contains(except, name):
		case field.IsList():
			for i := range value.List().Len() {
				for _, inner := range untranslatedFields(value.List().Get(i).Message(), nil) {
					paths = append(paths, fmt.Sprintf("%s[%d].%s", name, i, inner))
				}
			}
		default:
			for _, inner := range untranslatedFields(value.Message(), nil) {
				paths = append(paths, name+"."+inner)
			}
		}
	}
	slices.Sort(paths)
	return paths
}
