package chart

import (
	"fmt"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"
)

// Objects holds the decoded objects of a rendered chart. Each map is keyed by
// "namespace/name".
type Objects struct {
	Deployments       map[string]*appsv1.Deployment
	Services          map[string]*corev1.Service
	ServiceAccounts   map[string]*corev1.ServiceAccount
	Gateways          map[string]*gatewayv1.Gateway
	Autoscalers       map[string]*autoscalingv2.HorizontalPodAutoscaler
	DisruptionBudgets map[string]*policyv1.PodDisruptionBudget
	ConfigMaps        map[string]*corev1.ConfigMap
	NetworkPolicies   map[string]*networkingv1.NetworkPolicy
	PodMonitors       map[string]*PodMonitor
	PrometheusRules   map[string]*PrometheusRule
}

// PrometheusRule has the fields of the Prometheus Operator's PrometheusRule
// that the chart uses. Its groups have the format of a Prometheus rule file.
type PrometheusRule struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		Groups []any `json:"groups"`
	} `json:"spec"`
}

// PodMonitor has the fields of the Prometheus Operator's PodMonitor that the
// chart uses.
type PodMonitor struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		Selector            metav1.LabelSelector `json:"selector"`
		PodMetricsEndpoints []struct {
			Port, Path, Interval string
		} `json:"podMetricsEndpoints"`
	} `json:"spec"`
}

// Decode parses manifests strictly. It returns an error for an unknown field, a
// duplicate key, an unexpected kind or a duplicate object.
func Decode(manifests []string) (Objects, error) {
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{
		corev1.AddToScheme, appsv1.AddToScheme, autoscalingv2.AddToScheme, policyv1.AddToScheme,
		networkingv1.AddToScheme, gatewayv1.Install,
	} {
		if err := add(scheme); err != nil {
			return Objects{}, err
		}
	}
	decoder := serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
	out := Objects{
		Deployments:       map[string]*appsv1.Deployment{},
		Services:          map[string]*corev1.Service{},
		ServiceAccounts:   map[string]*corev1.ServiceAccount{},
		Gateways:          map[string]*gatewayv1.Gateway{},
		Autoscalers:       map[string]*autoscalingv2.HorizontalPodAutoscaler{},
		DisruptionBudgets: map[string]*policyv1.PodDisruptionBudget{},
		ConfigMaps:        map[string]*corev1.ConfigMap{},
		NetworkPolicies:   map[string]*networkingv1.NetworkPolicy{},
		PodMonitors:       map[string]*PodMonitor{},
		PrometheusRules:   map[string]*PrometheusRule{},
	}
	for _, text := range manifests {
		if handled, err := out.decodePrometheusObject(text); err != nil {
			return Objects{}, fmt.Errorf("%w in\n%s", err, text)
		} else if handled {
			continue
		}
		object, kind, err := decoder.Decode([]byte(text), nil, nil)
		if err != nil {
			return Objects{}, fmt.Errorf("%w in\n%s", err, text)
		}
		switch o := object.(type) {
		case *appsv1.Deployment:
			err = putUniqueObject(out.Deployments, o.Namespace, o.Name, o)
		case *corev1.Service:
			err = putUniqueObject(out.Services, o.Namespace, o.Name, o)
		case *corev1.ServiceAccount:
			err = putUniqueObject(out.ServiceAccounts, o.Namespace, o.Name, o)
		case *gatewayv1.Gateway:
			err = putUniqueObject(out.Gateways, o.Namespace, o.Name, o)
		case *autoscalingv2.HorizontalPodAutoscaler:
			err = putUniqueObject(out.Autoscalers, o.Namespace, o.Name, o)
		case *policyv1.PodDisruptionBudget:
			err = putUniqueObject(out.DisruptionBudgets, o.Namespace, o.Name, o)
		case *networkingv1.NetworkPolicy:
			err = putUniqueObject(out.NetworkPolicies, o.Namespace, o.Name, o)
		case *corev1.ConfigMap:
			err = putUniqueObject(out.ConfigMaps, o.Namespace, o.Name, o)
		default:
			err = fmt.Errorf("the chart rendered the unexpected kind %s", kind)
		}
		if err != nil {
			return Objects{}, err
		}
	}
	return out, nil
}

// decodePrometheusObject decodes the manifest text into o if it is a PodMonitor
// or a PrometheusRule, and reports whether it was.
func (o Objects) decodePrometheusObject(text string) (bool, error) {
	switch {
	case strings.Contains(text, "\nkind: PodMonitor\n"):
		m := &PodMonitor{}
		if err := yaml.UnmarshalStrict([]byte(text), m); err != nil {
			return false, err
		}
		return true, putUniqueObject(o.PodMonitors, m.Namespace, m.Name, m)
	case strings.Contains(text, "\nkind: PrometheusRule\n"):
		r := &PrometheusRule{}
		if err := yaml.UnmarshalStrict([]byte(text), r); err != nil {
			return false, err
		}
		return true, putUniqueObject(o.PrometheusRules, r.Namespace, r.Name, r)
	}
	return false, nil
}

func putUniqueObject[T any](to map[string]T, namespace, name string, object T) error {
	key := namespace + "/" + name
	if _, ok := to[key]; ok {
		return fmt.Errorf("duplicate %T %s", object, key)
	}
	to[key] = object
	return nil
}
