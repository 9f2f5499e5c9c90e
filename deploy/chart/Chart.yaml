apiVersion: v2
name: pgha
description: A high-availability PostgreSQL cluster with automatic failover
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
keywords: [postgresql, postgres, high availability, database]
