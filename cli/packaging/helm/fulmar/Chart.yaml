apiVersion: v2
name: fulmar
description: A distributed in-memory cache that speaks the Redis protocol and HTTP
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.25.0-0"
keywords: [cache, redis]
