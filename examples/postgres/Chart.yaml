apiVersion: v2
name: postgres
description: One PostgreSQL server with schema migrations and scheduled backups
version: 0.1.0
