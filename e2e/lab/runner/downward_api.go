package runner

import (
	"fmt"
	"math"
	"net/netip"
	"sort"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

// nodeAllocatable holds the allocatable resources that the simulated node
// advertises. As in a kubelet, the downward API also reports these values for a
// container that has no resource limit.
var nodeAllocatable = corev1.ResourceList{
	corev1.ResourceCPU:              resource.MustParse("2"),
	corev1.ResourceMemory:           resource.MustParse("4Gi"),
	corev1.ResourceEphemeralStorage: resource.MustParse("10Gi"),
	corev1.ResourcePods:             resource.MustParse("250"),
}

// downwardAPI holds the information about a pod that the downward API exposes.
type downwardAPI struct {
	pod    *corev1.Pod
	podIP  netip.Addr
	hostIP netip.Addr
}

// resolveFieldRef resolves a downward API path such as metadata.labels['app'].
func (a downwardAPI) resolveFieldRef(path string) (string, error) {
	if name, ok := parseFieldPathSubscript(path, "metadata.labels"); ok {
		return a.pod.Labels[name], nil
	}
	if name, ok := parseFieldPathSubscript(path, "metadata.annotations"); ok {
		return a.pod.Annotations[name], nil
	}
	switch path {
	case "metadata.name":
		return a.pod.Name, nil
	case "metadata.namespace":
		return a.pod.Namespace, nil
	case "metadata.uid":
		return string(a.pod.UID), nil
	case "metadata.labels":
		return formatDownwardAPIMap(a.pod.Labels), nil
	case "metadata.annotations":
		return formatDownwardAPIMap(a.pod.Annotations), nil
	case "spec.nodeName":
		return a.pod.Spec.NodeName, nil
	case "spec.serviceAccountName":
		return a.pod.Spec.ServiceAccountName, nil
	case "status.podIP", "status.podIPs":
		return a.podIP.String(), nil
	case "status.hostIP", "status.hostIPs":
		return a.hostIP.String(), nil
	}
	return "", fmt.Errorf("fieldRef %q is not supported by the pod runner", path)
}

// parseFieldPathSubscript returns name if path has the form field['name'].
func parseFieldPathSubscript(path, field string) (name string, ok bool) {
	rest, ok := strings.CutPrefix(path, field+"['")
	if !ok {
		return "", false
	}
	return strings.CutSuffix(rest, "']")
}

// formatDownwardAPIMap formats m like the downward API's labels and annotations
// files, with one sorted key="escaped value" line per entry.
func formatDownwardAPIMap(m map[string]string) string {
	lines := make([]string, 0, len(m))
	for k, v := range m {
		lines = append(lines, k+"="+strconv.Quote(v))
	}
	sort.Strings(lines)
	return strings.Join(lines, "\n")
}

// resolveResourceFieldRef resolves a resourceFieldRef for container c. The
// result is the quantity divided by the divisor, rounded up.
func (a downwardAPI) resolveResourceFieldRef(c *corev1.Container, ref *corev1.ResourceFieldSelector) (string, error) {
	kind, name, _ := strings.Cut(ref.Resource, ".")
	var list corev1.ResourceList
	switch kind {
	case "limits":
		list = c.Resources.Limits
	case "requests":
		list = c.Resources.Requests
	default:
		return "", fmt.Errorf("resourceFieldRef %q is not supported by the pod runner", ref.Resource)
	}
	quantity, ok := list[corev1.ResourceName(name)]
	if !ok && kind == "limits" {
		if quantity, ok = nodeAllocatable[corev1.ResourceName(name)]; !ok {
			return "", fmt.Errorf("resourceFieldRef %q is not supported by the pod runner", ref.Resource)
		}
	}
	divisor := ref.Divisor.AsApproximateFloat64()
	if divisor == 0 {
		divisor = 1
	}
	return strconv.FormatInt(int64(math.Ceil(quantity.AsApproximateFloat64()/divisor)), 10), nil
}

// expandVariables replaces each $(NAME) in s with the value of NAME, and $$
// with a single dollar sign. A reference to an undefined name is left
// unchanged.
func expandVariables(s string, lookup func(string) (string, bool)) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] != '$' || i+1 == len(s) {
			b.WriteByte(s[i])
			continue
		}
		switch s[i+1] {
		case '$':
			b.WriteByte('$')
			i++
		case '(':
			name, _, closed := strings.Cut(s[i+2:], ")")
			if value, ok := lookup(name); closed && ok {
				b.WriteString(value)
				i += len(name) + 2
				continue
			}
			b.WriteByte('$')
		default:
			b.WriteByte('$')
		}
	}
	return b.String()
}
