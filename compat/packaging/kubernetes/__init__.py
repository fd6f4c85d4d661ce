"""The Helm chart and the image for Strimzi, on a real Kubernetes."""
