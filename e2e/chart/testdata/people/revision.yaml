# A revisioned istiod with its own root certificate.
istio: {revision: 1-32-1, trustBundleName: corporate-roots, trustDomain: example.org}
