apiVersion: v2
name: pgha
description: A PostgreSQL cluster that stays writable
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.25.0-0"
keywords: [postgresql, postgres, high availability, database]
