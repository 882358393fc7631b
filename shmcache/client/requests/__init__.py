"""Commands, pipelines and transactions as steps: how they are planned and repeated. No I/O."""
